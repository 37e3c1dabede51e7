//! Compares the masks, filters and exclusions in the offset with the present ones, and decides which to store next.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::current::Restrictions;
use super::exclusions::Exclusions;
use super::loss::{LostRestriction, Sibling};
use super::part::Part;
use super::possible_roots::PossibleRoot;
use super::stored::{LastListing, Restriction, TableRestriction, UnprobedTables};
use crate::common::error::Failure;
use crate::config::{ColumnRules, SourceConnector};
use crate::postgres::Session;
use crate::source::RouteTable;
use crate::source::catalog::Catalog;

impl LastListing {
    /// Reads the catalog, and returns the stored masks, filters and exclusions that no longer apply to their
    /// tables.
    pub(crate) async fn losses(
        &self,
        session: &Session,
        connector: &SourceConnector,
        routing: RouteTable,
    ) -> Result<Vec<LostRestriction>, Failure> {
        if !self.exists() {
            return Ok(Vec::new());
        }
        let catalog = Catalog::new(session);
        let publication = catalog.publication_of(connector).await?;
        let (selection, tables) = catalog.own_tables(&connector.tables).await?;
        let selected = (&selection, &tables[..]);
        let now = Restrictions::of(catalog, connector, routing, selected, &publication).await?;
        Ok(now.losses(&connector.routing.columns, self))
    }
}

impl Restrictions {
    pub(crate) fn losses(
        &self,
        rules: &ColumnRules,
        earlier: &LastListing,
    ) -> Vec<LostRestriction> {
        if earlier.is_lost {
            return self.parts.iter().map(Part::unknown_loss).collect();
        }
        let mut by_oid: HashMap<u32, Vec<&TableRestriction>> = HashMap::new();
        let mut by_name: HashMap<&String, Vec<&TableRestriction>> = HashMap::new();
        let mut roots = HashMap::new();
        let mut exclusions = Vec::new();
        for restriction in &earlier.restrictions {
            let restriction = match restriction {
                Restriction::Table(restriction) => restriction,
                Restriction::Root { root } => {
                    roots.insert(root.oid, root);
                    continue;
                }
                Restriction::Exclusions(earlier) => {
                    exclusions.push(earlier);
                    continue;
                }
            };
            by_oid.entry(restriction.oid).or_default().push(restriction);
            by_name
                .entry(&restriction.name)
                .or_default()
                .push(restriction);
        }
        let unlisted = self.unlisted_roots(earlier);
        let partitions = self.listed_partitions(earlier, &by_oid);
        let mut losses = Vec::new();
        for part in &self.parts {
            let now = &part.restriction;
            let found = [
                by_oid.get(&now.oid),
                by_name.get(&now.name),
                by_name.get(&part.selected),
            ];
            let found: BTreeSet<&TableRestriction> =
                found.into_iter().flatten().flatten().copied().collect();
            let known = losses.len();
            losses.extend(found.into_iter().filter_map(|it| part.loss(rules, it)));
            if losses.len() == known && !by_oid.contains_key(&now.oid) {
                let is_new = !earlier.has(now.oid);
                let siblings = part.ancestors.iter().find_map(|oid| partitions.get(oid));
                let certain = part.ancestors.iter().filter_map(|oid| roots.get(oid));
                let certain = certain.filter(|_| is_new).map(|root| {
                    let mut before = part.under(root);
                    // No record has the root's topic, so its other partitions are the better evidence.
                    if siblings.is_some() {
                        before.transformed_as = None;
                    }
                    before
                });
                let possible = unlisted.get(&part.selected_oid);
                let possible = possible.into_iter().flatten();
                let mut before = certain.chain(possible.map(|root| part.possibly_under(root)));
                let loss = before.find_map(|before| part.loss(rules, &before));
                let siblings = siblings.filter(|_| is_new);
                losses.extend(loss.or_else(|| part.loss_beside(rules, siblings?)));
            }
            if let Some(Some(name)) = earlier.unprobed.get(&now.oid) {
                let before = TableRestriction {
                    transformed_as: Some(name.clone()),
                    ..now.clone()
                };
                losses.extend(part.loss(rules, &before));
            }
            let lost = |earlier: &&Exclusions| part.lost_exclusion(&self.filter, earlier);
            losses.extend(exclusions.iter().filter_map(lost));
        }
        losses
    }

    /// Returns, for each partitioned table's OID, the stored masks and filters of its known partitions that are
    /// published under their own names.
    fn listed_partitions<'e>(
        &self,
        earlier: &LastListing,
        by_oid: &HashMap<u32, Vec<&'e TableRestriction>>,
    ) -> HashMap<u32, Vec<Sibling<'e>>> {
        let mut partitions: HashMap<u32, Vec<Sibling<'e>>> = HashMap::new();
        for part in &self.parts {
            let oid = part.restriction.oid;
            let restrictions = by_oid.get(&oid);
            if part.sender.0 == oid && (earlier.has(oid) || restrictions.is_some()) {
                for root in &part.ancestors {
                    let sibling = restrictions.cloned().unwrap_or_default();
                    partitions.entry(*root).or_default().push(sibling);
                }
            }
        }
        partitions
    }

    /// Returns, for the OID of each selected table that is new since `earlier`, the partitioned tables from which
    /// it may have been detached.
    fn unlisted_roots(&self, earlier: &LastListing) -> HashMap<u32, Vec<&PossibleRoot>> {
        let Some(listed) = &earlier.tables else {
            return HashMap::new();
        };
        let mut unlisted: HashSet<u32> = self.parts.iter().map(|it| it.selected_oid).collect();
        for part in &self.parts {
            if listed.contains(&part.restriction.oid) {
                unlisted.remove(&part.selected_oid);
            }
        }
        unlisted
            .into_iter()
            .map(|oid| (oid, self.possible_roots.of(oid)))
            .collect()
    }

    /// Returns the table names from an offset of 0.5.0 or earlier that must stay stored, because their tables exist
    /// but are not selected. The transforms are checked against such a name once the table is selected again.
    pub(crate) fn still_unprobed(&self, earlier: &LastListing) -> UnprobedTables {
        let mut unprobed = earlier.unprobed.clone();
        unprobed.retain(|oid, name| name.is_some() && self.existing.contains(oid));
        for part in &self.parts {
            unprobed.remove(&part.restriction.oid);
        }
        unprobed
    }

    /// Returns the masks, filters and exclusions that replace those of `earlier` in the offset. A restriction that
    /// a selected table has lost is kept only if it is in `losses`.
    pub(crate) fn to_remember(
        &self,
        rules: &ColumnRules,
        earlier: &LastListing,
        losses: &[LostRestriction],
    ) -> Vec<Restriction> {
        let hiding = self.parts.iter().filter(|part| part.hides(rules));
        let hiding = hiding.map(|part| Restriction::Table(part.restriction.clone()));
        let mut kept: BTreeSet<Restriction> = hiding.collect();
        let hiding = self.roots.iter().filter(|root| root.hides(rules));
        kept.extend(hiding.map(|it| Restriction::Root {
            root: it.restriction.clone(),
        }));
        if !self.exclusions.is_empty() {
            kept.insert(Restriction::Exclusions(self.exclusions.clone()));
        }
        kept.extend(losses.iter().map(|loss| loss.restriction.clone()));
        let selected: HashSet<u32> = self.parts.iter().map(|it| it.restriction.oid).collect();
        let names = self
            .parts
            .iter()
            .flat_map(|it| [&it.restriction.name, &it.selected]);
        let names: HashSet<&String> = names.collect();
        let of_tables = earlier
            .restrictions
            .iter()
            .filter_map(|restriction| match restriction {
                Restriction::Table(restriction) => Some(restriction),
                Restriction::Root { .. } | Restriction::Exclusions(_) => None,
            });
        for before in of_tables.filter(|it| !names.contains(&it.name)) {
            let was_sender = before.rule_names.first() == Some(&before.name);
            if self.existing.contains(&before.oid) && !selected.contains(&before.oid) {
                kept.insert(Restriction::Table(before.clone()));
            } else if was_sender && (before.column_list || before.row_filter) {
                kept.insert(Restriction::Table(TableRestriction {
                    oid: 0,
                    ..before.clone()
                }));
            }
        }
        Vec::from_iter(kept)
    }
}
