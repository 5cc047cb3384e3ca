//! The end of a certificate's validity, and its public key. Everything else of a certificate is the concern
//! of rustls, which reads none of version 1.

use yasna::{ASN1Result, BERReader, Tag, tags};

/// Places of two fields after the version. RFC 5280, section 4.1, has the order of the fields.
const VALIDITY: usize = 3;
const PUBLIC_KEY: usize = 5;

/// Returns the second since 1970 at which a certificate in DER form ends; `None` if it cannot be read.
pub(crate) fn end_s(certificate: &[u8]) -> Option<u64> {
    let validity = field(certificate, VALIDITY)?;
    let end_s = parse(fields_of(&validity)?.get(1)?, |end| match end.lookahead_tag()? {
        tags::TAG_UTCTIME => Ok(end.read_utctime()?.datetime().unix_timestamp()),
        _ => Ok(end.read_generalized_time()?.datetime().unix_timestamp()),
    });
    u64::try_from(end_s?).ok()
}

/// Returns the encoded public key of a certificate, with its algorithm; `None` if it cannot be read.
pub(super) fn public_key(certificate: &[u8]) -> Option<Vec<u8>> {
    field(certificate, PUBLIC_KEY)
}

/// Returns an encoded field of the signed part.
fn field(certificate: &[u8], place: usize) -> Option<Vec<u8>> {
    let signed = fields_of(certificate)?.into_iter().next()?;
    let fields = fields_of(&signed)?;
    // Version 1 omits the field with the version.
    let first = parse(fields.first()?, |field| field.read_tagged_der())?;
    fields.into_iter().nth(place + usize::from(first.tag() == Tag::context(0)))
}

/// Returns the encoded fields of a sequence.
fn fields_of(sequence: &[u8]) -> Option<Vec<Vec<u8>>> {
    parse(sequence, |sequence| sequence.collect_sequence_of(|field| field.read_der()))
}

/// Reads the first value of `bytes`, and ignores the rest. It accepts BER, because some authorities
/// write times and lengths that are not strictly DER.
fn parse<T>(bytes: &[u8], read: impl FnOnce(BERReader<'_, '_>) -> ASN1Result<T>) -> Option<T> {
    let mut value = None;
    // The only error that leaves a value is that of further bytes.
    let _ = yasna::parse_ber(bytes, |reader| read(reader).map(|read| value = Some(read)));
    value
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

    #[test]
    fn certificate_of_version_1_and_one_with_further_bytes_have_an_end() {
        let mut certificate = yasna::construct_der(|certificate| {
            certificate.write_sequence(|certificate| {
                certificate.next().write_sequence(|signed| {
                    signed.next().write_u8(7);
                    signed.next().write_sequence(|_algorithm| ());
                    signed.next().write_sequence(|_issuer| ());
                    signed.next().write_sequence(|validity| {
                        validity.next().write_der(b"\x17\x0d200101000000Z");
                        // Without seconds, which DER demands.
                        validity.next().write_der(b"\x17\x0b3101010000Z");
                    });
                });
            });
        });
        assert_eq!(super::end_s(&certificate), Some(1_924_992_000));
        certificate.extend(b"trust settings");
        assert_eq!(super::end_s(&certificate), Some(1_924_992_000));
    }
}
