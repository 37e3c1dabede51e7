//! Applies the rule on names to a running connector.
//!
//! Each Relation message is judged before its first row, because a listing of the catalog comes seconds after a
//! migration, and never sees a name that came and went. Listings are judged too, so that an operator learns of a
//! migration at once. They add names only after the stream has passed them.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::copies::read_excluded_columns;
use super::current::Restrictions;
use super::judge::Judge;
use super::loss::{Cause, LostRestriction, Urgency};
use super::seen::{Membership, Output, SeenTable};
use super::stored::{LastListing, Verdict};
use super::undecided::{self, LeftOutColumns, left_out_of};
use crate::common::diagnostic::Diagnostic;
use crate::common::error::Failure;
use crate::common::lsn::Lsn;
use crate::common::table::Oid;
use crate::common::xid::Xid;
use crate::config::SourceConnector;
use crate::offset::{Doubt, HiddenNames, OffsetStore};
use crate::postgres::Session;
use crate::source::catalog::Catalog;
use crate::source::resolved::ResolvedTable;
use crate::source::row::Relation;
use crate::source::{RouteTable, Server, read_coverage};

/// The selected tables, compared with the offset.
pub(crate) struct Review {
    listed: Restrictions,
    names: HiddenNames,
    losses: Vec<LostRestriction>,
    left_out: LeftOutColumns,
    /// For the columns and the copies that are left out.
    pub(crate) warnings: Vec<Diagnostic>,
}

impl Review {
    /// `None` if nothing is or was hidden.
    pub(crate) async fn read(
        catalog: Catalog<'_>,
        connector: &SourceConnector,
        routing: RouteTable,
        earlier: &LastListing,
    ) -> Result<Option<Self>, Failure> {
        let publication = catalog.publication_of(connector).await?;
        if !earlier.concerns(connector, &publication) {
            return Ok(None);
        }
        let (selection, tables) = catalog.own_tables(&connector.tables).await?;
        let selected = (&selection, &tables[..]);
        let mut listed =
            Restrictions::of(catalog, connector, routing, selected, &publication).await?;
        listed.read_conditions(catalog, &publication, &tables).await;
        let names = earlier.names_at_start(connector, &listed);
        let verdict = listed.verdict_since(connector, earlier, &names);
        let left_out = verdict.left_out();
        let Verdict {
            mut losses,
            undecided,
        } = verdict;
        losses.retain(LostRestriction::awaits_decision);
        let mut warnings = Vec::new();
        if !undecided.is_empty() {
            warnings.push(undecided::warning(connector, &undecided, &listed, earlier));
        }
        warnings.extend(undecided::renamed_out_of_list(connector, &names, &listed));
        // The check of the publication reports the copies that it does not add.
        for copy in losses.iter().filter(|loss| loss.skips_rows()) {
            if listed.published(copy.sender).is_some() {
                warnings.push(copy.without_snapshot());
            }
        }
        spare_empty_tables(catalog, &mut losses).await;
        if losses.iter().any(|it| it.urgency == Urgency::IfAdded) {
            let coverage = Box::pin(read_coverage(catalog, connector, routing, earlier)).await?;
            for loss in losses
                .iter_mut()
                .filter(|it| it.urgency == Urgency::IfAdded)
            {
                if coverage.withheld.contains(&loss.without_publication()) {
                    loss.urgency = Urgency::AtOnce;
                }
            }
        }
        Ok(Some(Self {
            listed,
            names,
            losses,
            left_out,
            warnings,
        }))
    }

    /// The OIDs of the tables whose change events gain a column that was hidden or left out.
    pub(crate) fn tables_with_accepted_columns(&self) -> Vec<Oid> {
        let mut oids = Vec::new();
        for seen in self.listed.with_output().map(|table| &table.seen) {
            let left_out = self.left_out.get(&seen.oid);
            let earlier = self.names.earlier(seen);
            let gains_column = seen.shown_columns().any(|(column, treatment)| {
                let name = &column.name;
                let was_withheld = earlier.iter().any(|table| {
                    let remembered = table.columns.get(name);
                    remembered.is_some_and(|remembered| remembered.treatment > treatment)
                        && (column.is_accepted
                            || table.undecided.contains_key(name)
                            || remembered.is_some_and(|earlier| earlier.is_outside_include_list))
                });
                was_withheld && left_out.is_none_or(|names| !names.contains(name))
            });
            // Its rule still says that it is hidden.
            let gains_unfit_column = seen.columns.iter().any(|column| {
                let mut doubts = earlier
                    .iter()
                    .filter_map(|table| table.undecided.get(&column.name));
                column.is_accepted && doubts.any(|doubt| *doubt == Doubt::Unfit)
            });
            if (gains_column || gains_unfit_column) && seen.has_change_events {
                oids.push(seen.oid);
            }
        }
        oids
    }

    /// Why a start would stop.
    pub(crate) fn stop_at_start(&self, connector: &SourceConnector) -> Option<Failure> {
        self.stop(connector, &[Urgency::AtOnce, Urgency::AtStart])
    }

    fn stop(&self, connector: &SourceConnector, urgencies: &[Urgency]) -> Option<Failure> {
        let losses = self.losses.iter();
        let urgent = Vec::from_iter(losses.filter(|it| urgencies.contains(&it.urgency)));
        LostRestriction::stop(connector, &urgent)
    }

    /// Records the copies, and the tables that are published without their row filter. Returns whether the `names`
    /// lacked any.
    fn note_losses(&self, names: &mut HiddenNames) -> bool {
        let mut has_changed = false;
        for loss in &self.losses {
            has_changed |= names.note_copy(&loss.cause);
            if matches!(loss.cause, Cause::RowFilter(_))
                && let Some(seen) = self.listed.published(loss.sender)
            {
                has_changed |= names.note_absent_filter(seen);
            }
        }
        has_changed
    }
}

/// An empty table with hidden names is often a partition that is about to be attached, so it may wait for a row.
async fn spare_empty_tables(catalog: Catalog<'_>, losses: &mut [LostRestriction]) {
    let copies = Vec::from_iter(losses.iter_mut().filter(|it| it.may_be_copy()));
    if copies.is_empty() {
        return;
    }
    let oids = Vec::from_iter(copies.iter().map(|it| it.sender));
    // A locked table counts as empty until the next listing. Its rows are judged in any case.
    let storage = catalog.storage(oids).await.unwrap_or_default();
    for loss in copies {
        if storage.get(&loss.sender).is_none_or(|it| it.bytes == 0) {
            loss.urgency = Urgency::Never;
        }
    }
}

/// The conditions under which a table's rows may be published.
#[derive(Default)]
pub(crate) struct Admission {
    /// The names of its undecided columns.
    pub(crate) left_out: Vec<String>,
    /// The changes of earlier transactions may have been written without its row filter.
    pub(crate) unfiltered_before: Option<Xid>,
}

/// Shared by the pipeline and the periodic check of one attempt.
pub(crate) struct NameGuard {
    connector: Arc<SourceConnector>,
    routing: RouteTable,
    store: Arc<OffsetStore>,
    state: Mutex<GuardState>,
    has_stop: Notify,
}

#[derive(Default)]
struct GuardState {
    /// The listings that the stream has not passed, each with the WAL position after it.
    waiting: VecDeque<(Lsn, Restrictions)>,
    /// Every transaction that committed before this LSN has been judged.
    reached: Option<Lsn>,
    /// The WAL position after the last listing.
    listed_at: Option<Lsn>,
    stop: Option<Failure>,
}

impl NameGuard {
    pub(crate) fn new(
        connector: Arc<SourceConnector>,
        routing: RouteTable,
        store: Arc<OffsetStore>,
    ) -> Self {
        Self {
            connector,
            routing,
            store,
            state: Mutex::default(),
            has_stop: Notify::new(),
        }
    }

    /// Fails if the start must stop. Call this before anything is published or created.
    pub(crate) async fn start(&self, session: &Session, mut review: Review) -> Result<(), Failure> {
        let stop = review.stop_at_start(&self.connector);
        let mut names = std::mem::take(&mut review.names);
        // The filter may be back by the next start, while the unfiltered changes still wait.
        let has_new_loss = review.note_losses(&mut names);
        self.store.change_hidden_names(|stored| {
            let has_changed = stored.encode() != names.encode();
            *stored = names;
            has_changed
        });
        if let Some(stop) = stop {
            if has_new_loss {
                self.store.store_hidden_names().await?;
            }
            return Err(stop);
        }
        self.queue(session, review.listed).await
    }

    /// Takes a listing of the running connector.
    pub(crate) async fn follow(
        &self,
        session: &Session,
        mut review: Review,
    ) -> Result<(), Failure> {
        let accepted = std::mem::take(&mut review.names);
        self.store.change_hidden_names(|names| {
            let is_first = names.tables.is_empty() && accepted != *names;
            if is_first {
                *names = accepted;
            }
            let has_exclusion = names.add_excluded(&review.listed);
            review.note_losses(names) || has_exclusion || is_first
        });
        self.state.lock().stop = review.stop(&self.connector, &[Urgency::AtOnce]);
        self.has_stop.notify_one();
        self.queue(session, review.listed).await
    }

    /// Waits until a listing stops the connector. Cancel-safe.
    pub(crate) async fn stopped(&self) -> Failure {
        loop {
            self.has_stop.notified().await;
            if let Some(stop) = self.state.lock().stop.take() {
                return stop;
            }
        }
    }

    async fn queue(&self, session: &Session, listed: Restrictions) -> Result<(), Failure> {
        let position = Server::new(session).flushed_position().await?;
        let mut state = self.state.lock();
        state.listed_at = Some(position);
        // The oldest stays, so that a stream that is always behind still passes some.
        state.waiting.truncate(1);
        state.waiting.push_back((position, listed));
        self.apply_passed(&mut state);
        Ok(())
    }

    /// Call this when every transaction that committed before `at` has been judged.
    pub(crate) fn advance(&self, at: Lsn) {
        let mut state = self.state.lock();
        state.reached = state.reached.max(Some(at));
        self.apply_passed(&mut state);
    }

    fn apply_passed(&self, state: &mut GuardState) {
        while state
            .waiting
            .front()
            .is_some_and(|(at, _)| Some(*at) <= state.reached)
            && let Some((_, listed)) = state.waiting.pop_front()
        {
            self.store.change_hidden_names(|names| {
                let before = names.encode();
                names.follow(&self.connector, &listed);
                names.encode() != before
            });
        }
    }

    /// Describes the table of a Relation message or a snapshot. `None` if nothing of it can be hidden.
    pub(crate) fn see(
        &self,
        oid: Oid,
        relation: &Relation,
        table: &ResolvedTable,
    ) -> Option<SeenTable> {
        let connector = &self.connector;
        if !connector.hides_columns()
            && !connector.hides_by_name()
            && !self.store.with_hidden_names(HiddenNames::hides_anything)
        {
            return None;
        }
        let seen = SeenTable::of_relation(connector, self.routing, oid, relation, table);
        (seen.output != Output::Nothing).then_some(seen)
    }

    /// Looks up the columns of the excluded tables if `seen` is new, because one may have changed since the last listing.
    pub(crate) async fn look_up_excluded(
        &self,
        session: &Session,
        seen: &SeenTable,
    ) -> Result<(), Failure> {
        if self
            .store
            .with_hidden_names(|names| names.earlier(seen).is_empty())
        {
            let columns = read_excluded_columns(Catalog::new(session), &self.connector).await?;
            self.store
                .change_hidden_names(|names| names.add_excluded_columns(&columns));
        }
        Ok(())
    }

    /// Looks up the row filter of a table that has had one, since no Relation message shows it.
    pub(crate) async fn look_up_filter(
        &self,
        session: &Session,
        seen: &mut SeenTable,
    ) -> Result<(), Failure> {
        let is_filtered = |names: &HiddenNames| names.row_filter_of(seen).is_some();
        let state_has_filter = |state: &GuardState| {
            let tables = state.waiting.iter().flat_map(|(_, it)| &it.tables);
            let mut memberships = tables.filter_map(|it| it.seen.membership.as_ref());
            memberships.any(|it| it.row_filter.is_some())
        };
        // A listing that is still waiting may be applied before the first row.
        let may_get_filter = state_has_filter(&self.state.lock());
        if !may_get_filter && !self.store.with_hidden_names(is_filtered) {
            return Ok(());
        }
        let catalog = Catalog::new(session);
        let oids = [seen.oid];
        let (publication, tables) = tokio::try_join!(
            catalog.publication_for_tables(&self.connector, &oids),
            catalog.tables(&oids),
        )?;
        let membership = tables.first().map(|it| Membership::of(it, &publication));
        seen.membership = Some(membership.unwrap_or_default());
        Ok(())
    }

    /// The names of the columns that [`Self::admit`] would find undecided.
    pub(crate) fn undecided_columns(&self, seen: &SeenTable) -> Vec<String> {
        self.store
            .with_hidden_names(|names| left_out_of(&self.connector, names, seen))
    }

    /// Whether [`Self::admit`] would find that the stream must skip the rows of `seen`.
    pub(crate) fn skips_rows(&self, seen: &SeenTable) -> bool {
        self.store.with_hidden_names(|names| {
            let cause = Judge::new(&self.connector, names).cause(seen);
            cause.is_some_and(|cause| cause.skips_rows())
        })
    }

    /// Judges the table before its first row, and remembers its names if it may be published.
    pub(crate) fn admit(&self, mut seen: SeenTable) -> Result<Admission, Box<LostRestriction>> {
        let connector = &*self.connector;
        let mut verdict = Ok(Admission::default());
        self.store.change_hidden_names(|names| {
            let judge = Judge::new(connector, names);
            let mut cause = None;
            // The catalog says nothing about the filter of a table that has left the publication since.
            if seen.membership.take_if(|it| !it.is_published).is_some() {
                let filter = judge.unaccepted_filter(&seen);
                let is_unproven = filter.is_some_and(|it| it.was_absent || it.oid != seen.oid);
                cause = is_unproven.then_some(Cause::UnfilteredChanges(None));
            }
            let mut left_out = Vec::new();
            if let Some(cause) = cause.or_else(|| judge.cause(&seen)) {
                let Some(columns) = cause.left_out(connector) else {
                    let loss = LostRestriction::new(connector, names, &seen, cause.clone());
                    let is_new_copy = loss.awaits_decision() && names.note_copy(&cause);
                    verdict = Err(Box::new(loss));
                    return is_new_copy
                        || (matches!(cause, Cause::RowFilter(_))
                            && names.note_absent_filter(&seen));
                };
                left_out.extend(columns.iter().map(|column| column.name.clone()));
                seen = seen.without(columns);
            }
            verdict = Ok(Admission {
                left_out,
                unfiltered_before: judge.unfiltered_before(&seen),
            });
            names.learn(&seen, |table| table.learn_columns(&seen))
        });
        verdict
    }

    /// The loss for a change of `seen` that precedes the transaction that [`Self::admit`] has returned.
    pub(crate) fn unfiltered_changes(&self, seen: &SeenTable, change: Lsn) -> LostRestriction {
        let before = self.state.lock().listed_at.filter(|at| *at > change);
        let cause = Cause::UnfilteredChanges(before);
        self.store
            .with_hidden_names(|names| LostRestriction::new(&self.connector, names, seen, cause))
    }
}
