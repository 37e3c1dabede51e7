//! Estimates the memory of a compiled regular expression, which the engine does not report.
//!
//! A counted repetition is compiled as that many copies, so a few bytes of text can take megabytes.

use fancy_regex::Expr;

/// For one expression, and for all expressions of a configuration together.
pub(in crate::config) const MAX_MIB: usize = 128;

// Measured sizes in bytes.
const BYTE: usize = 128;
const ANY_CHARACTER: usize = 1200;
const UNICODE_PROPERTY: usize = 64 << 10;
/// A lookaround splits an expression into parts that are compiled separately.
const PART: usize = 4 << 10;

/// The estimate in bytes, or `None` if `expr` calls a group, which the engine expands recursively.
pub(super) fn estimate(expr: &Expr) -> Option<usize> {
    let mut children = expr.children_iter();
    let inner = children.try_fold(0usize, |sum, it| Some(sum.saturating_add(estimate(it)?)))?;
    let own = match expr {
        Expr::SubroutineCall(_) => return None,
        Expr::Repeat { lo, hi, .. } => {
            let copies = if *hi == usize::MAX { lo } else { hi };
            return Some(inner.max(BYTE).saturating_mul((*copies).max(1)));
        }
        Expr::Literal { val, .. } => val.len() * BYTE,
        Expr::Any { .. } => ANY_CHARACTER,
        Expr::Delegate { inner: class, .. } => of_class(class),
        Expr::LookAround(..) | Expr::AtomicGroup(_) | Expr::Backref { .. } => PART,
        _ => BYTE,
    };
    Some(inner.saturating_add(own))
}

fn of_class(class: &str) -> usize {
    if class.contains("\\p") || class.contains("\\P") {
        UNICODE_PROPERTY
    } else if class.is_ascii() && !class.contains('^') && !class.contains("\\x{") {
        2 * BYTE
    } else {
        ANY_CHARACTER + class.len() * BYTE
    }
}
