//! Reports what makes a sink's read model wrong without an error, in the log and the status.

use tracing::debug;

use super::Task;
use crate::common::error::Failure;
use crate::common::log::{LogCode, warn};
use crate::postgres::{Transactional, is_refusal};
use crate::sink::apply::targets::durability_warning;
use crate::sink::check::id_header;
use crate::sink::consume::event::Event;

impl Task {
    pub(super) fn warn_of_mismatches(&self, events: &[&Event<'_>]) {
        let mut mismatches = self.context.mismatches.lock();
        if let Some(new) = mismatches.observe(events) {
            for warning in new {
                warn!(LogCode::SinkRecordsMismatch, message = warning.as_field());
            }
            self.context.telemetry.warnings(mismatches.current());
        }
    }

    pub(super) fn warn_of_unlogged_tables(&self) -> Result<(), Failure> {
        let db = self.read_model()?.db();
        let warning = match self.block_on(durability_warning(db, &self.context.sink)) {
            Ok(warning) => warning,
            // Such as a timeout or a hidden catalog, which `walpost check` reports. Events still apply.
            Err(failure) if is_refusal(&failure) => {
                debug!("{failure}");
                return Ok(());
            }
            Err(failure) => return Err(failure),
        };
        let mut mismatches = self.context.mismatches.lock();
        if mismatches.durability != warning {
            if let Some(warning) = &warning {
                warn!(LogCode::SinkTableUnlogged, message = warning.as_field());
            }
            mismatches.durability = warning;
            self.context.telemetry.warnings(mismatches.current());
        }
        Ok(())
    }

    pub(super) fn warn_of_changed_id_header(&self, db: &Transactional) -> Result<(), Failure> {
        let warning = self.block_on(id_header::change_warning(db, &self.context.sink))?;
        let mut mismatches = self.context.mismatches.lock();
        if let Some(warning) = warning.filter(|_| mismatches.id_header.is_none()) {
            warn!(LogCode::SinkIdHeaderChanged, "{warning}");
            mismatches.id_header = Some(warning);
            self.context.telemetry.warnings(mismatches.current());
        }
        Ok(())
    }
}
