//! The guarantees of delivery, for rows with several records.
