use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use super::hiding::Hiding;
use super::part::Part;
use super::possible_roots::{PossibleRoot, PossibleRoots};
use super::stored::TableRestriction;
use super::{LastListing, Restriction, Restrictions};
use crate::config::{ColumnRules, Pattern};
use crate::source::catalog::TableName;

fn part(oid: u32, name: &str, row_filter: bool) -> Part {
    Part {
        restriction: TableRestriction {
            oid,
            name: name.to_owned(),
            rule_names: vec![name.to_owned()],
            column_list: false,
            row_filter,
            transformed_as: None,
            named_columns: None,
            is_guess: false,
            had_unknown_name: false,
            is_unknown: false,
        },
        selected_oid: oid,
        columns: Arc::from([(1, "id".to_owned()), (2, "ssn".to_owned())]),
        sender: (oid, name.to_owned()),
        selected: name.to_owned(),
        ancestors: Vec::new(),
        probe: None,
        transformed: vec![Hiding::Nothing; 2],
    }
}

/// Lists the tables with these columns excluded, and returns those with a loss.
fn list(memory: &mut Vec<Restriction>, excluded: &str, parts: &[Part]) -> Vec<u32> {
    let mut rules = ColumnRules::default();
    rules.filter.exclude = vec![Pattern::new(excluded).unwrap()];
    let mut now = Restrictions {
        parts: parts.to_vec(),
        existing: parts.iter().map(|it| it.restriction.oid).collect(),
        ..Restrictions::default()
    };
    for part in &mut now.parts {
        part.find_hidden(&rules, TableName::default());
    }
    let earlier = LastListing {
        restrictions: std::mem::take(memory),
        tables: Some(BTreeSet::new()),
        ..LastListing::default()
    };
    let losses = now.losses(&rules, &earlier);
    *memory = now.to_remember(&rules, &earlier, &losses);
    losses.iter().map(|loss| loss.sender).collect()
}

#[test]
fn a_rename_loses_a_rule_until_the_file_has_both_names_or_neither() {
    for excluded in ["s.(a|b).ssn", "s.b.ssn", "none"] {
        let memory = &mut Vec::new();
        assert!(list(memory, "s.a.ssn", &[part(1, "s.a", false)]).is_empty());
        let renamed = [part(1, "s.b", false), part(2, "s.a", false)];
        for _ in 0..2 {
            assert_eq!(list(memory, "s.a.ssn", &renamed), [1]);
        }
        assert!(list(memory, excluded, &renamed).is_empty(), "{excluded}");
    }
}

#[test]
fn a_renamed_column_loses_its_rule_and_a_dropped_one_does_not() {
    let with = |oid: u32, number: i16, name: &str| Part {
        columns: Arc::from([(1, "id".to_owned()), (number, name.to_owned())]),
        ..part(oid, "s.a", false)
    };
    for (now, expected) in [
        (with(1, 2, "tax"), vec![1]),
        (with(1, 3, "tax"), vec![]),
        (with(2, 2, "tax"), vec![]),
    ] {
        for remedy in ["s.a.(ssn|tax)", "s.a.tax", "none"] {
            let memory = &mut Vec::new();
            list(memory, "s.a.ssn", &[with(1, 2, "ssn")]);
            let now = std::slice::from_ref(&now);
            for _ in 0..2 {
                assert_eq!(list(memory, "s.a.ssn", now), expected);
            }
            assert!(list(memory, remedy, now).is_empty(), "{remedy}");
        }
    }
}

#[test]
fn a_row_filter_waits_for_the_next_table_of_its_name() {
    for between in [Vec::new(), vec![part(1, "s.old", true)]] {
        let memory = &mut Vec::new();
        assert!(list(memory, "none", &[part(1, "s.a", true)]).is_empty());
        assert!(list(memory, "none", &between).is_empty());
        assert_eq!(list(memory, "none", &[part(2, "s.a", false)]), [2]);
        assert_eq!(list(memory, "none", &[part(3, "s.a", false)]), [3]);
        assert!(list(memory, "none", &[part(3, "s.a", true)]).is_empty());
    }
}

#[test]
fn a_possible_root_counts_only_for_a_table_that_is_new_since_a_listing() {
    let mut rules = ColumnRules::default();
    rules.filter.exclude = vec![Pattern::new("s.root.ssn").unwrap()];
    let root = |name: &str, column_list| PossibleRoot {
        table: Default::default(),
        name: TableName::default(),
        rule_names: vec![name.to_owned()],
        column_list,
        row_filter: false,
    };
    for (root, listed, is_lost) in [
        (root("s.root", false), Some(vec![]), true),
        (root("s.other", true), Some(vec![]), true),
        (root("s.other", false), Some(vec![]), false),
        (root("s.root", false), Some(vec![1]), false),
        (root("s.root", false), None, false),
    ] {
        let mut now = Restrictions {
            parts: vec![part(1, "s.a", false)],
            possible_roots: PossibleRoots {
                roots: vec![root],
                detached: HashMap::from([(1, Vec::new())]),
            },
            ..Restrictions::default()
        };
        let mut earlier = LastListing {
            restrictions: Vec::new(),
            tables: listed.map(BTreeSet::from_iter),
            ..LastListing::default()
        };
        let losses = now.losses(&rules, &earlier);
        assert_eq!(losses.len(), usize::from(is_lost), "{earlier:?}");
        // The loss outlasts its root.
        earlier.restrictions = now.to_remember(&rules, &earlier, &losses);
        now.possible_roots.roots.clear();
        assert_eq!(now.losses(&rules, &earlier).len(), losses.len());
    }
}

#[test]
fn an_unprobed_name_is_kept_only_for_an_existing_table_that_is_not_selected() {
    let now = Restrictions {
        parts: vec![part(1, "s.a", false)],
        existing: HashSet::from([1, 2]),
        ..Restrictions::default()
    };
    let earlier = LastListing {
        unprobed: (1..=3)
            .map(|oid| (oid, Some(TableName::default())))
            .collect(),
        ..LastListing::default()
    };
    let kept = now.still_unprobed(&earlier);
    assert_eq!(Vec::from_iter(kept.into_keys()), [2]);
}

#[test]
fn a_dropped_table_with_only_rules_is_forgotten() {
    let memory = &mut Vec::new();
    list(
        memory,
        "s.a.ssn",
        &[part(1, "s.a", false), part(2, "s.b", false)],
    );
    assert_eq!(memory.len(), 1);
    list(memory, "s.a.ssn", &[]);
    assert!(memory.is_empty());
}
