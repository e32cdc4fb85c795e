//! Tests of the in-flight records of a share partition.
