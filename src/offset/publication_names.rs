//! The publications that a connector has read. A slot does not record them.

/// The current and the previous publication that an offset names. Debezium's offsets, and those of
/// earlier releases, name neither.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PublicationNames {
    /// The publication from which the connector was streaming when it stored the offset.
    pub(crate) current: Option<String>,
    /// The publication before the last change of `publication.name`. A transaction that was open
    /// during the change may still need it.
    pub(crate) previous: Option<String>,
}

impl PublicationNames {
    pub(super) fn switch_to(&mut self, name: &str) {
        if self.current.as_deref() != Some(name) {
            self.previous = self.current.replace(name.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_previous_name_outlasts_restarts() {
        let mut names = PublicationNames::default();
        for name in ["first", "second", "second"] {
            names.switch_to(name);
        }
        assert_eq!(names.current.as_deref(), Some("second"));
        assert_eq!(names.previous.as_deref(), Some("first"));
    }
}
