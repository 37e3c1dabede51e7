//! Routing: from a row to a record.

mod computed;
mod golden;
mod json_headers;
mod routing;
mod transaction_metadata;
mod values;
