//! The rule on names, case by case.
