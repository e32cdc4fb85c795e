//! The state of a keyed topic at any cut of its log.
