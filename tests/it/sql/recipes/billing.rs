use std::error::Error;

use postgres::{Client, NoTls};
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::message::{Headers as _, Message as _};

/// `consume("localhost:9092", "postgresql://localhost/shop")` returns when something goes wrong.
fn consume(kafka: &str, database: &str) -> Result<(), Box<dyn Error>> {
    let mut db = Client::connect(database, NoTls)?;
    let kafka: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", kafka)
        .set("group.id", "billing")
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.commit", "false")
        .create()?;
    kafka.subscribe(&["outbox.event.order"])?;
    for record in kafka.iter() {
        let record = record?;
        let header = |name| {
            let mut headers = record.headers()?.iter();
            let value = headers.find(|header| header.key == name)?.value?;
            std::str::from_utf8(value).ok()
        };
        let value = record.payload_view::<str>().transpose()?;
        let key = record.key_view::<str>().transpose()?;
        let mut transaction = db.transaction()?;
        let due = transaction.query(
            "SELECT event FROM inbox_accept('billing', $1, $2, $3, $4::text::bigint)",
            &[&header("id"), &value, &key, &header("version")],
        )?;
        for row in due {
            transaction.execute(
                "INSERT INTO payment SELECT * FROM json_populate_record(NULL::payment, $1::text::json)",
                &[&row.get::<_, &str>("event")],
            )?;
        }
        transaction.commit()?;
        kafka.commit_message(&record, CommitMode::Sync)?;
    }
    Ok(())
}
