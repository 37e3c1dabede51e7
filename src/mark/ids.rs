//! A compact list of event ids.

use crate::common::xid::Xid;

/// Event ids as Postgres prints them, each with the transaction that inserted its row.
#[derive(Debug, Default)]
pub(crate) struct Ids {
    text: String,
    /// The transaction id, and where the event id ends in `text`.
    rows: Vec<(Xid, u32)>,
}

impl Ids {
    /// The transaction id of a row that was read from its table, and so is visible.
    pub(crate) const VISIBLE: Xid = Xid::INVALID;

    pub(crate) fn push(&mut self, xid: Xid, id: &str) {
        self.text.push_str(id);
        // Callers stop adding far below 4 GiB.
        self.rows.push((xid, self.text.len() as u32));
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.text.len() + self.rows.len() * size_of::<(Xid, u32)>()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Xid, &str)> {
        let mut start = 0;
        self.rows.iter().map(move |&(xid, end)| {
            let start = std::mem::replace(&mut start, end as usize);
            (xid, &self.text[start..end as usize])
        })
    }

    /// Removes and returns the ids from position `at` on.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        let start = self.rows[..at].last().map_or(0, |(_, end)| *end);
        let rows = self.rows.drain(at..).map(|(xid, end)| (xid, end - start));
        Self {
            rows: rows.collect(),
            text: self.text.split_off(start as usize),
        }
    }

    /// The ids in the text form of a Postgres array.
    pub(super) fn to_array(&self) -> String {
        crate::postgres::array(self.iter().map(|(_, id)| id))
    }
}

impl<'a> Extend<(Xid, &'a str)> for Ids {
    fn extend<I: IntoIterator<Item = (Xid, &'a str)>>(&mut self, rows: I) {
        for (xid, id) in rows {
            self.push(xid, id);
        }
    }
}
