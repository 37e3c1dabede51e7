//! `walpost snapshot --keys`: checks a whole file of keys, and then has the connector read them in batches.

use std::io::Read;
use std::path::Path;

use serde_json::{Value, json};

use super::connector_api::ConnectorApi;
use super::snapshot::{INCOMPLETE, render};
use crate::admin::named_keys::OmittedKeys;
use crate::cli::snapshot::Snapshot;
use crate::common::error::Failure;
use crate::config::key_list::{self, KeyColumn, ListedKey, MAX_REQUEST_BYTES, MAX_REQUEST_KEYS};

const MAX_FILE_BYTES: u64 = 64 << 20;

/// Returns the output and the exit code.
pub(super) async fn snapshot_keys(
    api: &ConnectorApi,
    options: &Snapshot,
    path: &Path,
) -> Result<(String, u8), Failure> {
    let in_file = |cause: String| Failure::config(format!("{}: {cause}", path.display()));
    let bytes = read(path).map_err(in_file)?;
    let send = async |batch: &[ListedKey], max_deletes: u64, dry_run: bool| {
        let keys = Vec::from_iter(batch.iter().map(|(_, key)| key));
        let body = json!({
            "tables": options.tables, "keys": keys, "max_deletes": max_deletes, "dry_run": dry_run,
        });
        let answer = api.post("snapshots", &body).await?;
        let invalid = answer.body["key_index"].as_u64();
        match invalid.and_then(|index| batch.get(index as usize)) {
            Some((line, _)) => {
                let cause = answer.body["cause"].as_str().unwrap_or_default();
                Err(in_file(format!("line {line} {cause}")))
            }
            None => answer.into_body(),
        }
    };
    let mut described = send(&[], 0, true).await?;
    let columns: Vec<KeyColumn> = serde_json::from_value(described["key_columns"].take())
        .map_err(|error| Failure::internal("read the table's key").caused_by(error))?;
    let table = described["tables"][0].take();
    let keys = key_list::parse(&bytes, &columns).map_err(in_file)?;
    let batches = batches(&keys).map_err(in_file)?;

    let mut absent = 0;
    for batch in &batches {
        absent += count(&send(batch, 0, true).await?, "absent");
    }
    if absent > options.max_deletes {
        let text = format!(
            "nothing was published: {absent} of the {} keys have no row, and --max-deletes is {}\n",
            keys.len(),
            options.max_deletes
        );
        return Ok((text, INCOMPLETE));
    }

    let mut total = json!({ "table": table, "rows": 0, "deletes": 0 });
    let mut omitted = OmittedKeys::default();
    for batch in batches {
        let allowed = options.max_deletes.saturating_sub(count(&total, "deletes"));
        let receipt = send(batch, allowed, false).await?;
        omitted.of_other_partitions += count(&receipt["omitted"], "of_other_partitions");
        omitted.without_partition += count(&receipt["omitted"], "without_partition");
        let ended = api
            .wait_for_snapshots(std::slice::from_ref(&table))
            .await?
            .remove(0);
        for member in ["rows", "deletes"] {
            total[member] = (count(&total, member) + count(&ended, member)).into();
        }
        for member in ["state", "cause"] {
            total[member] = ended[member].clone();
        }
        if ended["state"] != "completed" {
            return Ok((render(&[total]), INCOMPLETE));
        }
    }
    let mut output = render(&[total]);
    output.extend(omitted.notes().into_iter().map(|note| note + "\n"));
    let is_complete = omitted.without_partition == 0;
    Ok((output, if is_complete { 0 } else { INCOMPLETE }))
}

pub(super) fn count(object: &Value, member: &str) -> u64 {
    object[member].as_u64().unwrap_or(0)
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

/// Splits the keys into the largest requests.
pub(super) fn batches(mut keys: &[ListedKey]) -> Result<Vec<&[ListedKey]>, String> {
    let mut batches = Vec::new();
    while let Some((line, _)) = keys.first() {
        let mut bytes = 0;
        let fits = |(_, key): &&ListedKey| {
            bytes += key_list::key_bytes(key);
            bytes <= MAX_REQUEST_BYTES
        };
        let length = keys.iter().take(MAX_REQUEST_KEYS).take_while(fits).count();
        if length == 0 {
            return Err(format!("line {line} has a key of more than 48 KiB"));
        }
        let (batch, rest) = keys.split_at(length);
        batches.push(batch);
        keys = rest;
    }
    Ok(batches)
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
