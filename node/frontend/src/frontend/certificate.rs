//! The end of a certificate's validity. Everything else of a certificate is the concern of rustls.

/// Returns the second since 1970 at which a certificate in DER form ends; `None` if it cannot be read.
pub(super) fn end_s(certificate: &[u8]) -> Option<u64> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    u64::try_from(certificate.validity().not_after.timestamp()).ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn end_of_a_certificate_is_found_and_a_cut_one_has_none() {
        let mut asked = rcgen::CertificateParams::new(["db1".to_owned()]).unwrap();
        for (year, end_s) in [(2031, 1_924_992_000), (2061, 2_871_763_200)] {
            asked.not_after = rcgen::date_time_ymd(year, 1, 1);
            let made = asked.clone().self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            assert_eq!(super::end_s(made.der()), Some(end_s));
            for cut in 0..made.der().len() {
                assert_eq!(super::end_s(&made.der()[..cut]), None);
            }
        }
    }
}
