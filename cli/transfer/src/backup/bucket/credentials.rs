//! Finds the credentials of an object store, renews them before they expire, and signs requests.
//!
//! The first source that is configured counts: variables, the profile, web identity, the container's role,
//! the instance's role. If it fails, its error is reported. The library's own chain is not used: it continues
//! with the next source, and so with another identity, and it sends the request for a profile's role to
//! Amazon whatever the endpoint is. Rejects a source that it cannot use, or that is only half configured.

use std::collections::HashMap;
use std::env;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use futures::executor::block_on;
use hmac::{Hmac, KeyInit as _, Mac as _};
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential,
    ECSCredentialProvider, EnvCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider,
    Profile, ProfileCredentialProvider, RequestSigner, SSOCredentialProvider, SharedConfig,
};
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{Context, Error, HttpSend, ProvideCredentialDyn, Signer, StaticEnv};
use sha1::Sha1;
use sha2::{Digest as _, Sha256};
use ureq::Agent;
use ureq::http::request::Parts;
use ureq::http::{Request, Response};

use super::answer::Fault;
use super::process::Process;
use super::profiles::Files;
use super::settings::Settings;

/// Longest file with profiles, and longest answer with credentials, in bytes.
pub(super) const TEXT_BYTES_MAX: u64 = 4 << 20;
/// Longest wait for a connection to the metadata service, which most machines do not have. A failed renewal
/// is tried again.
const METADATA_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum number of profiles that take their credentials from each other.
const ROLES_MAX: u32 = 8;
/// Name of this program in the logs of a role.
const SESSION: &str = "caskctl";
const INSTANCE: &str = "the role of the instance";
/// Settings that ask for an identity, each with the one that it needs.
const HALVES: [(&str, &str); 3] = [
    ("web_identity_token_file", "role_arn"),
    ("sso_account_id", "sso_session"),
    ("sso_role_name", "sso_session"),
];

const ADVICE: &str =
    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or give the machine a role";

type Provider = Arc<dyn ProvideCredentialDyn<Credential = Credential>>;

/// Returns the variables and files of this process. An empty variable counts as not set.
pub(super) fn context() -> anyhow::Result<Context> {
    let texts =
        env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let mut envs: HashMap<_, _> = texts.filter(|(_, value)| !value.is_empty()).collect();
    if let Some(profile) = envs.remove("AWS_DEFAULT_PROFILE") {
        envs.entry("AWS_PROFILE".to_owned()).or_insert(profile);
    }
    let context = Context::new().with_env(StaticEnv { home_dir: env::home_dir(), envs });
    let files = Files::of(&context);
    files.check()?;
    Ok(context.with_file_read(files).with_crypto(Machine))
}

/// The signer of the requests to one bucket.
pub(super) struct Signing {
    signer: Signer<Credential>,
    /// Name of the source of the credentials.
    source: String,
    /// Whether the source is known to exist. The instance's role is a guess until it has answered.
    exists: AtomicBool,
}

impl Signing {
    /// Chooses the source of the credentials. The first request asks it.
    pub(super) fn new(context: Context, settings: &Settings, agent: &Agent) -> anyhow::Result<Self> {
        let sender = |is_local| Sender { agent: agent.clone(), is_local, stall: settings.stall };
        let sources = Sources {
            remote: context.clone().with_http_send(sender(false)),
            local: context.with_http_send(sender(true)),
            region: &settings.region,
        };
        let Source { name, provider, context } = sources.choose(&settings.profile)?;
        let signer = Signer::new(context, provider, RequestSigner::new("s3", &settings.region));
        Ok(Self { signer, exists: AtomicBool::new(name != INSTANCE), source: name })
    }

    pub(super) fn sign(&self, request: &mut Parts) -> Result<(), Fault> {
        block_on(self.signer.sign(request, None)).map_err(|error| {
            let cause = std::error::Error::source(&error).map(|it| format!(": {it}")).unwrap_or_default();
            let text = anyhow!("no credentials from {}: {error}{cause}; {ADVICE}", self.source);
            let may_pass = error.is_retryable() && self.exists.load(Ordering::Relaxed);
            if may_pass { Fault::Passing(text) } else { Fault::Final(text) }
        })?;
        self.exists.store(true, Ordering::Relaxed);
        Ok(())
    }
}

struct Source {
    name: String,
    provider: Provider,
    context: Context,
}

struct Sources<'a> {
    remote: Context,
    /// The context for services on this machine or its link.
    local: Context,
    region: &'a str,
}

impl Sources<'_> {
    fn choose(&self, profile: &Profile) -> anyhow::Result<Source> {
        let has = |name: &str| self.remote.env_var(name).is_some();
        if has("AWS_ACCESS_KEY_ID") || has("AWS_SECRET_ACCESS_KEY") {
            let is_whole = has("AWS_ACCESS_KEY_ID") && has("AWS_SECRET_ACCESS_KEY");
            ensure!(
                is_whole,
                "the credentials are incomplete: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            );
            return Ok(self.variables());
        }
        if let Some(source) = self.of_profile(profile, ROLES_MAX)? {
            return Ok(source);
        }
        let name = profile.name();
        let is_known = name == "default" || Files::of(&self.remote).has_profile(name);
        ensure!(is_known, "there is no profile {name}; correct AWS_PROFILE, or add it to ~/.aws/config");
        if has("AWS_WEB_IDENTITY_TOKEN_FILE") {
            ensure!(
                has("AWS_ROLE_ARN"),
                "AWS_WEB_IDENTITY_TOKEN_FILE is set without a role; set AWS_ROLE_ARN"
            );
            let session = self.remote.env_var("AWS_ROLE_SESSION_NAME");
            let provider = self.web_identity(session.as_deref().unwrap_or(SESSION));
            return Ok(self.source("the web identity", Arc::new(provider)));
        }
        if has("AWS_CONTAINER_CREDENTIALS_FULL_URI") || has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
            return Ok(self.container());
        }
        self.instance()
    }

    /// Returns the source that a profile names, through at most `roles` roles.
    fn of_profile(&self, profile: &Profile, roles: u32) -> anyhow::Result<Option<Source>> {
        let Some(role) = profile.get("role_arn") else { return self.without_role(profile) };
        let name = format!("the profile {}", profile.name());
        let session = profile.get("role_session_name").unwrap_or(SESSION);
        if let Some(file) = profile.get("web_identity_token_file") {
            let provider = self.web_identity(session).with_role_arn(role).with_web_identity_token_file(file);
            return Ok(Some(self.source(&name, Arc::new(provider))));
        }
        ensure!(roles > 0, "{name} takes its role through more than {ROLES_MAX} profiles, or through itself");
        ensure!(profile.get("mfa_serial").is_none(), unusable(profile, "mfa_serial"));
        let base = match (profile.get("source_profile"), profile.get("credential_source")) {
            (Some(own), None) if own == profile.name() => self.without_role(profile)?,
            (Some(other), None) => {
                let other = block_on(SharedConfig::new().with_profile(other).load(&self.remote))?;
                // As a source, a profile gives its keys, and not the role that it takes by itself.
                match has_keys(&other) && other.get("web_identity_token_file").is_none() {
                    true => self.without_role(&other)?,
                    false => self.of_profile(&other, roles - 1)?,
                }
            }
            (None, Some("Environment")) => Some(self.variables()),
            (None, Some("EcsContainer")) => Some(self.container()),
            (None, Some("Ec2InstanceMetadata")) => Some(self.instance()?),
            _ => None,
        };
        let base =
            base.with_context(|| format!("{name} has a role, and no source_profile with credentials"))?;
        let signer = Signer::new(base.context, base.provider, RequestSigner::new("sts", self.region));
        let mut provider = AssumeRoleCredentialProvider::new(role.to_owned(), signer)
            .with_role_session_name(session.to_owned())
            .with_region(self.region.to_owned())
            .with_regional_sts_endpoint();
        if let Some(id) = profile.get("external_id") {
            provider = provider.with_external_id(id.to_owned());
        }
        if let Some(seconds) = profile.get("duration_seconds") {
            let wrong = || format!("duration_seconds of {name} is no whole number");
            provider = provider.with_duration_seconds(seconds.parse().with_context(wrong)?);
        }
        Ok(Some(self.source(&name, Arc::new(provider))))
    }

    fn without_role(&self, profile: &Profile) -> anyhow::Result<Option<Source>> {
        let name = format!("the profile {}", profile.name());
        let has = |setting: &str| profile.get(setting).is_some();
        if has_keys(profile) {
            let provider = ProfileCredentialProvider::new().with_profile(profile.name());
            return Ok(Some(self.source(&name, Arc::new(provider))));
        }
        if has("sso_session") || has("sso_start_url") {
            let provider = SSOCredentialProvider::new().with_profile(profile.name());
            return Ok(Some(self.source(&name, Arc::new(provider))));
        }
        ensure!(!has("login_session"), unusable(profile, "login_session"));
        let Some(line) = profile.get("credential_process") else {
            return match HALVES.into_iter().find(|(setting, _)| has(setting)) {
                Some((setting, needed)) => bail!("{name} has {setting} without {needed}; add that setting"),
                None => Ok(None),
            };
        };
        let wrong = || format!("credential_process of {name} has no program, or a quote that is not closed");
        let context = self.remote.clone().with_command_execute(Process::of(line).with_context(wrong)?);
        let provider = ProcessCredentialProvider::new().with_command("credential_process");
        Ok(Some(Source { context, ..self.source(&name, Arc::new(provider)) }))
    }

    fn web_identity(&self, session: &str) -> AssumeRoleWithWebIdentityCredentialProvider {
        AssumeRoleWithWebIdentityCredentialProvider::new()
            .with_role_session_name(session.to_owned())
            .with_region(self.region.to_owned())
            .with_regional_sts_endpoint()
    }

    fn variables(&self) -> Source {
        self.source("the variables", Arc::new(EnvCredentialProvider::new()))
    }

    fn container(&self) -> Source {
        let provider = Arc::new(ECSCredentialProvider::new());
        Source { context: self.local.clone(), ..self.source("the role of the container", provider) }
    }

    fn instance(&self) -> anyhow::Result<Source> {
        if self.local.env_var("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true")) {
            bail!("the object store needs credentials: {ADVICE}");
        }
        let provider = Arc::new(IMDSv2CredentialProvider::new());
        Ok(Source { context: self.local.clone(), ..self.source(INSTANCE, provider) })
    }

    fn source(&self, name: &str, provider: Provider) -> Source {
        Source { name: name.to_owned(), provider, context: self.remote.clone() }
    }
}

fn has_keys(profile: &Profile) -> bool {
    profile.get("aws_access_key_id").or(profile.get("aws_secret_access_key")).is_some()
}

/// Returns the refusal of a setting that needs a person, with the way by which AWS's own program serves it.
fn unusable(profile: &Profile, setting: &str) -> String {
    let name = profile.name();
    let word = caskade_api::advice::quoted(name);
    format!(
        "the profile {name} has {setting}, which caskctl cannot use; nothing was sent; set AWS_PROFILE to a \
         new profile with the line: credential_process = aws configure export-credentials --profile {word} \
         --format process"
    )
}

/// The client for the requests of the library.
#[derive(Debug)]
struct Sender {
    agent: Agent,
    /// Whether the service is on this machine or its link. A proxy would answer with its own role.
    is_local: bool,
    stall: Duration,
}

impl Sender {
    fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, ureq::Error> {
        let mut request = self.agent.configure_request(request.map(|content| content.to_vec()));
        if self.is_local {
            request = request.proxy(None).timeout_connect(Some(self.stall.min(METADATA_WAIT_MAX)));
        }
        let (head, content) = request.build().into_parts();
        let answer = match head.method == ureq::http::Method::GET {
            true => self.agent.run(Request::from_parts(head, ())),
            false => self.agent.run(Request::from_parts(head, content)),
        };
        let (head, mut content) = answer?.into_parts();
        Ok(Response::from_parts(head, content.with_config().limit(TEXT_BYTES_MAX).read_to_vec()?.into()))
    }
}

impl HttpSend for Sender {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        self.send(request).map_err(|error| Error::unexpected(error.to_string()).set_retryable(true))
    }
}

/// The hash functions for the library.
#[derive(Debug)]
struct Machine;

impl CryptoProvider for Machine {
    fn sha1(&self, input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        Ok(Sha1::digest(input).into())
    }

    fn sha256(&self, input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        Ok(Sha256::digest(input).into())
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        let mac = Hmac::<Sha1>::new_from_slice(key).map_err(|error| Error::unexpected(error.to_string()))?;
        Ok(mac.chain_update(input).finalize().into_bytes().into())
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        let mac =
            Hmac::<Sha256>::new_from_slice(key).map_err(|error| Error::unexpected(error.to_string()))?;
        Ok(mac.chain_update(input).finalize().into_bytes().into())
    }
}
