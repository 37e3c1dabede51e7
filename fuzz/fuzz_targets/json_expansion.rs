//! Large JSON payloads through expansion and each converter: a record or a verdict, with memory that is
//! linear in the payload.
#![no_main]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex};

use libfuzzer_sys::fuzz_target;
use walpost::testing::{OutboxColumn, OutboxRouter};

const PAYLOAD_BYTES_MAX: usize = 1 << 20;

/// How many times an event may take the limit of `records/expand/budget.rs`. Up to three values and two
/// records exist at once, and a growing buffer exists twice.
const LIMITS_PER_EVENT: usize = 8;

const JSON: (&str, &str) = (
    "value.converter",
    "org.apache.kafka.connect.json.JsonConverter",
);
const CONVERTERS: [&[(&str, &str)]; 5] = [
    &[JSON],
    &[JSON, ("event.converting.failure.handling.mode", "warn")],
    &[JSON, ("value.converter.schemas.enable", "false")],
    &[(
        "value.converter",
        "org.apache.kafka.connect.storage.StringConverter",
    )],
    &[
        ("value.converter", "io.confluent.connect.avro.AvroConverter"),
        // Routing sends no request.
        ("value.converter.schema.registry.url", "http://localhost:1"),
    ],
];

static ROUTERS: LazyLock<Mutex<[OutboxRouter; 5]>> =
    LazyLock::new(|| Mutex::new(CONVERTERS.map(router)));

static LIVE_BYTES: AtomicUsize = AtomicUsize::new(0);
static PEAK_BYTES: AtomicUsize = AtomicUsize::new(0);

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

struct CountingAllocator;

// SAFETY: both methods pass their arguments on to the system's allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let before = LIVE_BYTES.fetch_add(layout.size(), Ordering::Relaxed);
        PEAK_BYTES.fetch_max(before + layout.size(), Ordering::Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        LIVE_BYTES.fetch_sub(layout.size(), Ordering::Relaxed);
        unsafe { System.dealloc(block, layout) }
    }
}

fn router(converter: &[(&str, &str)]) -> OutboxRouter {
    let mut pairs = vec![
        ("name", "fuzz"),
        ("database.hostname", "localhost"),
        ("database.user", "fuzz"),
        ("database.password", "fuzz"),
        ("database.dbname", "fuzz"),
        ("table.include.list", "public.outbox"),
        ("transforms", "outbox"),
        (
            "transforms.outbox.type",
            "io.debezium.transforms.outbox.EventRouter",
        ),
        ("transforms.outbox.table.expand.json.payload", "true"),
    ];
    pairs.extend_from_slice(converter);
    let columns = [
        ("id", "text", 25),
        ("aggregatetype", "text", 25),
        ("aggregateid", "text", 25),
        ("payload", "json", 114),
    ];
    let columns = columns.map(|(name, type_name, type_oid)| OutboxColumn {
        name,
        type_name,
        type_oid,
        type_modifier: -1,
        not_null: false,
    });
    OutboxRouter::new(&pairs, &columns)
}

/// Each line of the input is a count, a blank, and a text that the payload has that many times. Each copy
/// has its number in place of `#`.
fn payload_of(input: &str) -> String {
    let mut payload = String::new();
    for line in input.lines() {
        let (count, text) = line.split_once(' ').unwrap_or(("1", line));
        for number in 0..count.parse::<u32>().unwrap_or(1) {
            if text.is_empty() || payload.len() > PAYLOAD_BYTES_MAX {
                break;
            }
            payload.push_str(&text.replace('#', &number.to_string()));
        }
    }
    payload
}

fuzz_target!(|bytes: &[u8]| {
    let payload = payload_of(&String::from_utf8_lossy(bytes));
    // pgoutput's Insert message.
    let mut message = vec![b'I', 0, 0, 0x40, 0, b'N', 0, 4];
    for text in ["1", "order", "key", payload.as_str()] {
        message.push(b't');
        message.extend((text.len() as u32).to_be_bytes());
        message.extend(text.as_bytes());
    }
    let allowed = LIMITS_PER_EVENT * ((64 << 20) + 4 * payload.len());
    for router in ROUTERS.lock().expect("no earlier panic").iter_mut() {
        let before = LIVE_BYTES.load(Ordering::Relaxed);
        PEAK_BYTES.store(before, Ordering::Relaxed);
        router.route(&message);
        let used = PEAK_BYTES.load(Ordering::Relaxed) - before;
        assert!(used <= allowed, "{} bytes took {used}", payload.len());
    }
});
