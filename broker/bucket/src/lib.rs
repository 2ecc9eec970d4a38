//! Access to object storage.
