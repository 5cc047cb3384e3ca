//! The address of a bucket and the limits of its requests, from the variables and profiles of AWS's tools.

use std::fs;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::executor::block_on;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqsign_aws_v4::{Profile, SharedConfig};
use reqsign_core::Context;
use ureq::Agent;
use ureq::http::Uri;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

/// Longest time without progress of a request, unless [`STALL_VARIABLE`] sets another. Then it is tried
/// again.
const STALL_MAX: Duration = Duration::from_secs(30);
const STALL_VARIABLE: &str = "CASKCTL_S3_STALL_MS";
/// Number of times that a request is sent while the store or the network fails, unless `AWS_MAX_ATTEMPTS`
/// sets another.
const TRIES_MAX: u32 = 6;
/// Connections that stay open: one for each partition that is read at one time.
const IDLE_CONNECTIONS: usize = 8;
/// The characters that a signature expects as codes.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Returns text as it stands in a query, or between two slashes of a path.
pub(super) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

pub(super) struct Settings {
    pub(super) profile: Profile,
    pub(super) region: String,
    /// URL of the bucket, without a slash at its end.
    pub(super) root: String,
    pub(super) stall: Duration,
    pub(super) tries: u32,
    /// Whether a write has the checksum header that Object Lock demands, and that some stores reject.
    pub(super) sends_checksum: bool,
    /// File with the trusted authorities.
    authorities: Option<String>,
}

impl Settings {
    pub(super) fn read(context: &Context, bucket: &str) -> anyhow::Result<Self> {
        let profile = block_on(SharedConfig::new().load(context))
            .context("cannot read the profiles of AWS; correct ~/.aws/config and ~/.aws/credentials")?;
        let setting = |name: &str| {
            let variable = context.env_var(&format!("AWS_{}", name.to_uppercase()));
            variable.or_else(|| profile.get(name).map(str::to_owned))
        };
        let number = |name: &str, text: Option<String>| {
            let parse = |text: String| {
                let number = text.parse().ok().filter(|number: &u32| *number > 0);
                number.with_context(|| format!("{name} is {text}; write a whole number above 0"))
            };
            text.map(parse).transpose()
        };
        let stall_ms = number(STALL_VARIABLE, context.env_var(STALL_VARIABLE))?;
        let region = profile.region().unwrap_or("us-east-1").to_owned();
        let endpoint = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"].iter().find_map(|it| context.env_var(it));
        let endpoint = endpoint.or_else(|| endpoint_of_service(context, &profile));
        let style = profile.get("s3").and_then(|block| value_in(block.lines(), "addressing_style"));
        Ok(Self {
            root: root(endpoint.as_deref().or(profile.endpoint_url()), &region, bucket, style.as_deref())?,
            region,
            stall: stall_ms.map_or(STALL_MAX, |ms| Duration::from_millis(ms.into())),
            tries: number("AWS_MAX_ATTEMPTS", setting("max_attempts"))?.unwrap_or(TRIES_MAX),
            sends_checksum: !setting("request_checksum_calculation")
                .is_some_and(|when| when.eq_ignore_ascii_case("when_required")),
            authorities: setting("ca_bundle"),
            profile,
        })
    }

    /// Returns the URL of the object with this key.
    pub(super) fn url_of(&self, key: &str) -> String {
        key.split('/').fold(self.root.clone(), |url, part| url + "/" + &encoded(part))
    }

    /// Returns a client that trusts the authorities of this machine and of `AWS_CA_BUNDLE`.
    pub(super) fn agent(&self) -> anyhow::Result<Agent> {
        let found = rustls_native_certs::load_native_certs().certs;
        let mut trusted: Vec<_> = found.iter().map(|it| Certificate::from_der(it).to_owned()).collect();
        if let Some(path) = &self.authorities {
            let wrong = || format!("cannot read the certificates of {path}; correct AWS_CA_BUNDLE");
            for item in parse_pem(&fs::read(path).with_context(wrong)?) {
                if let PemItem::Certificate(certificate) = item.with_context(wrong)? {
                    trusted.push(certificate);
                }
            }
        }
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::Specific(Arc::new(trusted)))
            .unversioned_rustls_crypto_provider(caskade_client::login::crypto())
            .build();
        let stall = Some(self.stall);
        let config = Agent::config_builder()
            .tls_config(tls)
            .http_status_as_error(false)
            // A signature holds for one host.
            .max_redirects(0)
            .max_idle_connections_per_host(IDLE_CONNECTIONS)
            .timeout_resolve(stall)
            .timeout_connect(stall)
            .timeout_per_read(stall)
            .timeout_per_write(stall)
            .build();
        Ok(config.new_agent())
    }
}

/// Returns the endpoint for S3 in the section `[services NAME]` that a profile names. The library reads such
/// a section only for its own requests.
fn endpoint_of_service(context: &Context, profile: &Profile) -> Option<String> {
    let head = format!("[services {}]", profile.get("services")?);
    let path = context.env_var("AWS_CONFIG_FILE").unwrap_or_else(|| "~/.aws/config".to_owned());
    let text = block_on(context.file_read_as_string(&context.expand_home_dir(&path)?)).ok()?;
    let section = text.lines().skip_while(|line| line.trim() != head).skip(1);
    let section = section.take_while(|line| !line.starts_with('['));
    let below = section.skip_while(|line| line.split('=').next().map(str::trim_end) != Some("s3")).skip(1);
    value_in(below.take_while(|line| !line.contains('=') || line.starts_with([' ', '\t'])), "endpoint_url")
}

/// Returns the value of a setting in the indented lines below `s3 =`.
fn value_in<'a>(lines: impl Iterator<Item = &'a str>, name: &str) -> Option<String> {
    let mut pairs = lines.filter_map(|line| line.split_once('='));
    pairs.find(|(found, _)| found.trim() == name).map(|(_, value)| value.trim().to_owned())
}

/// Returns the URL of a bucket: at this endpoint, or at Amazon's for the region. `style` is the
/// `addressing_style` of the profile.
fn root(endpoint: Option<&str>, region: &str, bucket: &str, style: Option<&str>) -> anyhow::Result<String> {
    let is_label = |text: &str| {
        !text.is_empty() && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    let prefers_host = match style.unwrap_or("auto") {
        "auto" => endpoint.is_none(),
        "virtual" => true,
        "path" => false,
        other => bail!("addressing_style is {other} in the profile of AWS; write virtual, path or auto"),
    };
    ensure!(
        endpoint.is_some() || is_label(region),
        "AWS_REGION is {region}; write a region such as eu-central-1"
    );
    let amazon =
        format!("https://s3.{region}.amazonaws.com{}", if region.starts_with("cn-") { ".cn" } else { "" });
    let endpoint = endpoint.unwrap_or(&amazon);
    let is_url = |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.query().is_none();
    let Some(uri) = endpoint.parse().ok().filter(is_url) else {
        bail!("AWS_ENDPOINT_URL is {endpoint}; write a URL such as http://storage:9000");
    };
    let is_address = uri.host().is_some_and(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok());
    let endpoint = endpoint.trim_end_matches('/');
    // A certificate covers one label before the host, so a name with dots stands in the path.
    Ok(match prefers_host && is_label(bucket) && !is_address {
        true => endpoint.replacen("://", &format!("://{bucket}."), 1),
        false => format!("{endpoint}/{}", encoded(bucket)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_stands_in_the_host_only_where_a_certificate_covers_it() {
        for (endpoint, region, bucket, expected) in [
            (None, "eu-west-1", "backups", "https://backups.s3.eu-west-1.amazonaws.com"),
            (None, "eu-west-1", "my.backups", "https://s3.eu-west-1.amazonaws.com/my.backups"),
            (None, "us-east-1", "Old_Name", "https://s3.us-east-1.amazonaws.com/Old_Name"),
            (None, "cn-north-1", "backups", "https://backups.s3.cn-north-1.amazonaws.com.cn"),
            (Some("http://storage:9000/s3/"), "any", "backups", "http://storage:9000/s3/backups"),
        ] {
            assert_eq!(root(endpoint, region, bucket, None).unwrap(), expected);
        }
        assert!(root(Some("storage:9000"), "any", "backups", None).is_err());
        assert!(root(None, "example.com/", "backups", None).is_err());
    }

    #[test]
    fn addressing_style_of_the_profile_decides_where_the_bucket_stands() {
        for (endpoint, style, expected) in [
            (Some("https://oss.example:9000/"), "virtual", "https://backups.oss.example:9000"),
            (Some("https://oss.example"), "auto", "https://oss.example/backups"),
            (Some("http://127.0.0.1:9000"), "virtual", "http://127.0.0.1:9000/backups"),
            (Some("http://[::1]:9000"), "virtual", "http://[::1]:9000/backups"),
            (None, "path", "https://s3.eu-west-1.amazonaws.com/backups"),
        ] {
            assert_eq!(root(endpoint, "eu-west-1", "backups", Some(style)).unwrap(), expected);
        }
        assert!(root(None, "eu-west-1", "backups", Some("virtual-hosted")).is_err());
    }
}
