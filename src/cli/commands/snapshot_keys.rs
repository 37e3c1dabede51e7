//! `walpost snapshot --keys`: checks a whole file of keys, and then has the connector read them in batches.
//!
//! The offset stores named keys until they are read, so each request is small, and the next one waits for its result.
//! The dry run stores nothing, so its requests are larger.

use std::io::Read;
use std::path::Path;

use super::connector_api::{Answer, ConnectorApi, TableSelection};
use super::snapshot::{Outcome, render};
use crate::cli::snapshot::Snapshot;
use crate::common::error::Failure;
use crate::config::syntax::key_list::{
    self, ListedKey, MAX_DRY_RUN_BYTES, MAX_DRY_RUN_KEYS, batches, split,
};
use crate::observability::{SnapshotPhase, TableSnapshot};
use crate::worker::http::snapshot_bodies::{InvalidKey, KeyLookup, Receipt};

const MAX_FILE_BYTES: u64 = 64 << 20;

pub(super) async fn snapshot_keys(
    api: &ConnectorApi,
    options: &Snapshot,
    path: &Path,
) -> Result<Outcome, Failure> {
    let in_file = |cause: String| Failure::config(format!("{}: {cause}", path.display()));
    let bytes = read(path).map_err(in_file)?;
    let send =
        async |batch: &[ListedKey], max_deletes: u64, dry_run: bool| -> Result<Answer, Failure> {
            let selection = TableSelection {
                tables: options.tables.clone(),
                keys: Some(batch.iter().map(|(_, key)| key.clone()).collect()),
                max_deletes: Some(max_deletes),
                dry_run,
                ..TableSelection::default()
            };
            let answer = api.post("snapshots", &selection).await?;
            if let Some(invalid) = answer.parsed::<InvalidKey>()
                && let Some((line, _)) = batch.get(invalid.key_index)
            {
                return Err(in_file(format!("line {line} {}", invalid.cause)));
            }
            Ok(answer)
        };
    let described: KeyLookup = send(&[], 0, true).await?.into_body()?;
    let keys = key_list::parse(&bytes, &described.key_columns).map_err(in_file)?;
    let batches = batches(&keys).map_err(in_file)?;

    let mut outcome = Outcome::default();
    let mut absent = 0;
    for batch in split(&keys, MAX_DRY_RUN_KEYS, MAX_DRY_RUN_BYTES).map_err(in_file)? {
        absent += send(batch, 0, true).await?.into_body::<KeyLookup>()?.absent;
    }
    if absent > options.max_deletes {
        outcome.is_incomplete = true;
        return Ok(outcome.with_message(format!(
            "nothing was published: {absent} of the {} keys have no row, and --max-deletes is {}",
            keys.len(),
            options.max_deletes
        )));
    }

    let mut total: Option<TableSnapshot> = None;
    for batch in batches {
        let (rows, deletes) = total.as_ref().map_or((0, 0), |it| (it.rows, it.deletes));
        let allowed = options.max_deletes.saturating_sub(deletes);
        let receipt: Receipt = send(batch, allowed, false).await?.into_body()?;
        outcome.omitted.of_other_partitions += receipt.omitted.of_other_partitions;
        outcome.omitted.without_partition += receipt.omitted.without_partition;
        let mut ended = api.wait_for_snapshots(&described.tables).await?.remove(0);
        ended.rows += rows;
        ended.deletes += deletes;
        outcome.is_incomplete = ended.state != SnapshotPhase::Completed;
        total = Some(ended);
        if outcome.is_incomplete {
            break;
        }
    }
    outcome.is_incomplete |= outcome.omitted.without_partition > 0;
    outcome.tables = described.tables.into();
    outcome.snapshots.extend(total);
    outcome.text = render(&outcome.snapshots);
    let notes = outcome.omitted.notes().into_iter();
    outcome.text.extend(notes.map(|note| note + "\n"));
    Ok(outcome)
}

/// `-` is standard input.
fn read(path: &Path) -> Result<Vec<u8>, String> {
    let file: Box<dyn Read> = if path == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(path).map_err(|error| error.to_string())?)
    };
    let mut bytes = Vec::new();
    let reading = file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes);
    if reading.map_err(|error| error.to_string())? as u64 > MAX_FILE_BYTES {
        return Err("it is larger than 64 MiB; split it".to_owned());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_limited_by_its_keys_and_by_its_bytes() {
        let lengths = |count: usize, bytes: usize| {
            let keys = Vec::from_iter((1..=count).map(|line| (line, vec!["k".repeat(bytes)])));
            batches(&keys).map(|all| Vec::from_iter(all.iter().map(|it| it.len())))
        };
        assert_eq!(lengths(2_001, 8), Ok(vec![1_000, 1_000, 1]));
        assert_eq!(lengths(3, 20_000), Ok(vec![2, 1]));
        assert!(lengths(1, 50_000).unwrap_err().contains("line 1"));
    }

    #[test]
    fn an_endless_file_is_rejected() {
        assert!(read(Path::new("/dev/zero")).unwrap_err().contains("64 MiB"));
    }
}
