//! To be written.

pub(super) async fn simulate(_: u64, _: rand::rngs::StdRng) -> Result<super::Report, super::Failed> {
    Err(super::Failed { why: "not written".into(), trace: Vec::new() })
}
