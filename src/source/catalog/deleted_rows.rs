//! Finds out whether a table has recently left a publication. Such a table may have no catalog row left
//! whose `xmin` could show that it was ever published.
//!
//! A walsender looks up deleted catalog rows through their indexes, so Postgres keeps those index entries
//! until every slot's `catalog_xmin` has passed the deletion. An index scan marks older entries as dead,
//! and a bitmap scan counts the others. A surplus over the visible rows therefore includes every deletion
//! that a slot may still have to decode. Other surplus entries only cause a false alarm.

use serde::Deserialize;

use super::{Catalog, SCHEMAS_SINCE};
use crate::common::error::Failure;
use crate::postgres::literal;

impl Catalog<'_> {
    /// Whether any publication or parent table may have lost a member since the oldest `catalog_xmin`,
    /// or a schema of `publication` a table. `version` is the `server_version_num`.
    pub(in crate::source) async fn may_have_lost_members(
        self,
        publication: &str,
        version: u32,
    ) -> Result<bool, Failure> {
        // A filter by owner would use an index that is not unique, in which Postgres merges entries and
        // then cannot mark them singly.
        let mut catalogs = vec![
            "pg_publication_rel WHERE oid > 0".to_owned(),
            "pg_inherits WHERE inhrelid > 0".to_owned(),
        ];
        if version / 10_000 >= SCHEMAS_SINCE {
            catalogs.push("pg_publication_namespace WHERE oid > 0".to_owned());
            catalogs.push(format!(
                "pg_class WHERE relnamespace = ANY (ARRAY(SELECT pnnspid FROM pg_publication_namespace \
                 JOIN pg_publication p ON p.oid = pnpubid WHERE pubname = {}))",
                literal(publication)
            ));
        }
        self.may_have_lost_rows(&catalogs).await
    }

    /// Whether a slot may still need a deleted row of the `catalogs`, each of which has a condition that a unique
    /// index serves. The session must not be in a transaction.
    pub(in crate::source) async fn may_have_lost_rows(
        self,
        catalogs: &[String],
    ) -> Result<bool, Failure> {
        let scans: String = catalogs
            .iter()
            .map(|rows| format!("EXPLAIN (ANALYZE, FORMAT JSON) SELECT xmin FROM {rows};"))
            .collect();
        let sql = format!(
            "SET LOCAL jit = off; SET LOCAL max_parallel_workers_per_gather = 0; \
             SET LOCAL enable_seqscan = off; \
             SET LOCAL enable_indexscan = on; SET LOCAL enable_bitmapscan = off; {scans} \
             SET LOCAL enable_indexscan = off; SET LOCAL enable_bitmapscan = on; {scans}"
        );
        let plans: Vec<String> = self
            .session
            .rows("look for deleted catalog rows", &sql)
            .await?;
        let bitmap_plans = plans.iter().skip(catalogs.len());
        let clean = bitmap_plans.filter(|plan| has_only_visible_rows(plan));
        Ok(clean.count() != catalogs.len())
    }
}

#[derive(Deserialize)]
struct Explanation {
    #[serde(rename = "Plan")]
    plan: PlanNode,
}

#[derive(Deserialize)]
struct PlanNode {
    #[serde(rename = "Node Type")]
    kind: String,
    #[serde(rename = "Actual Rows")]
    rows: f64,
    #[serde(rename = "Plans", default)]
    children: Vec<PlanNode>,
}

/// Whether the plan is a bitmap scan that found a visible row for each index entry. Any other plan proves
/// nothing.
fn has_only_visible_rows(json: &str) -> bool {
    serde_json::from_str(json).is_ok_and(|[Explanation { plan }]: [Explanation; 1]| {
        let mut children = plan.children.iter();
        children.any(|child| child.kind == "Bitmap Index Scan" && child.rows == plan.rows)
    })
}

#[cfg(test)]
mod tests {
    use super::has_only_visible_rows;

    #[test]
    fn only_a_bitmap_scan_without_surplus_entries_is_proof() {
        for (child, entries, expected) in [
            ("Bitmap Index Scan", "2", true),
            ("Bitmap Index Scan", "2.00", true),
            ("Bitmap Index Scan", "3", false),
            ("Bitmap Index Scan", "null", false),
            ("Seq Scan", "2", false),
        ] {
            let json = format!(
                r#"[{{"Plan": {{"Node Type": "Bitmap Heap Scan", "Actual Rows": 2,
                "Plans": [{{"Node Type": "{child}", "Actual Rows": {entries}}}]}}}}]"#
            );
            assert_eq!(has_only_visible_rows(&json), expected, "{json}");
        }
    }
}
