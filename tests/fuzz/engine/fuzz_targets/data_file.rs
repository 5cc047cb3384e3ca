#![no_main]
//! Fuzzes the reading of a data file: see `caskade_engine::fuzz::data_file`.

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| caskade_engine::fuzz::data_file(bytes));
