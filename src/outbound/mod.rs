//! The HTTP client, the services that walpost calls with it, and the backoff between failed attempts.

pub(crate) mod backoff;
pub(crate) mod credentials;
pub(crate) mod http_client;
pub(crate) mod traces;
