#![no_main]
//! Fuzzes the reading of a packed file: see `caskade_engine::fuzz::packed_file`.

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| caskade_engine::fuzz::packed_file(bytes));
