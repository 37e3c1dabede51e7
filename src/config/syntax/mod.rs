//! Parsers for values that have a language of their own, such as Java's regular expressions.

pub(super) mod date_pattern;
pub(crate) mod jaas;
pub(super) mod java;
pub(crate) mod key_list;
pub(super) mod regex_size;
pub(super) mod rewriter;
pub(super) mod statement;
