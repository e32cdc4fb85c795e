//! Tests of typed rows and their Parquet files.
