//! The files of `packaging/`: their commands run with their variables, as processes on loopback.

mod container;
mod kubernetes;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{eventually, run, with_own_nodes};

use self::container::Container;
use crate::waiting::wait_for_error;

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(60);
const DOCKERFILE: &str = include_str!("../../../packaging/Dockerfile");
const COMPOSE: &str = include_str!("../../../packaging/compose.yaml");
const MANIFEST: &str = include_str!("../../../packaging/kubernetes.yaml");
const UNIT: &str = include_str!("../../../packaging/caskd.service");
const SETTINGS: &str = include_str!("../../../packaging/caskd.toml");
const DATA: &str = "/var/lib/caskade";

/// Returns the lines of YAML below the first line that is `head`, without their common indentation and
/// without comments.
fn block(text: &str, head: &str) -> Result<String> {
    let depth = |line: &str| line.len() - line.trim_start().len();
    let mut lines = text.lines().filter(|line| !line.trim().is_empty() && !line.trim().starts_with('#'));
    let outer = depth(lines.find(|line| line.trim() == head).with_context(|| format!("no line {head}"))?);
    let inner = lines.take_while(|line| depth(line) > outer).map(|line| &line[outer + 2..]);
    Ok(inner.collect::<Vec<_>>().join("\n"))
}

fn unquoted(value: &str) -> &str {
    value.trim_matches('"')
}

/// Returns the rest of the first line that begins with `start`, after its indentation.
fn rest_of_line<'a>(text: &'a str, start: &str) -> Result<&'a str> {
    text.lines().find_map(|line| line.trim().strip_prefix(start)).with_context(|| format!("no line {start}"))
}

fn image_variables() -> BTreeMap<String, String> {
    let joined = DOCKERFILE.replace("\\\n", " ");
    let words = joined.lines().filter_map(|line| line.strip_prefix("ENV ")).flat_map(str::split_whitespace);
    words.filter_map(|word| word.split_once('=')).map(|(name, value)| (name.into(), value.into())).collect()
}

/// Checks that an empty first node is alive and waits for the others.
async fn expect_no_founding(first: &Container) -> Result<()> {
    wait_for_error(&first.addr(), "-LOADING", "1 of the 3 empty nodes").await?;
    first.probe("/livez")?;
    ensure!(first.probe("/readyz").is_err(), "the node is ready");
    first.exec("caskctl set greeting lost").await?.refusal().map(drop)
}

/// Waits until the nodes are ready, and form one whole cluster without other members.
async fn wait_healthy(nodes: &[Container; 3]) -> Result<()> {
    for node in nodes {
        node.wait_ready().await?;
    }
    eventually("three members", SOON, async || {
        let members = nodes[0].status().await?.members;
        ensure!(members.len() == 3, "{members:#?}");
        Ok(())
    })
    .await?;
    nodes[0].exec("caskctl wait healthy --timeout 10m").await?.success().map(drop)
}

/// Starts the first node alone, which must found no cluster, and then the others.
async fn start_one_by_one(nodes: &mut [Container; 3], command: &[impl AsRef<str>]) -> Result<()> {
    nodes[0].start(command)?;
    expect_no_founding(&nodes[0]).await?;
    nodes[1..].iter_mut().try_for_each(|node| node.start(command))?;
    wait_healthy(nodes).await?;
    nodes[1].exec("caskctl set greeting hello").await?.success()?;
    ensure!(nodes[2].exec("caskctl get greeting").await?.success()? == "hello");
    Ok(())
}

#[test]
fn one_service_builds_the_image_that_all_files_name() -> Result<()> {
    let tag = concat!("caskade:", env!("CARGO_PKG_VERSION"));
    let words = [DOCKERFILE, COMPOSE, MANIFEST].map(|text| text.split_whitespace().collect::<Vec<_>>());
    let pairs = words.iter().flat_map(|words| words.windows(2));
    let images = pairs.filter(|pair| ["image:", "--tag"].contains(&pair[0])).map(|pair| pair[1]);
    let own: BTreeSet<&str> = images.filter(|image| image.starts_with("caskade")).collect();
    ensure!(own == BTreeSet::from([tag]), "{own:?}");
    let builds = |text: &str| text.lines().filter(|line| line.trim() == "build:").count();
    ensure!(builds(COMPOSE) == 1 && builds(&block(COMPOSE, "services:")?) == 1, "a shared part builds");
    // Compose would look for the image in a registry before it is built.
    ensure!(rest_of_line(&block(COMPOSE, "x-node: &node")?, "pull_policy: ")? == "never");
    Ok(())
}

#[test]
fn services_of_compose_found_one_cluster_when_all_are_there() {
    with_own_nodes(LIMIT, async || {
        let mut nodes = Container::three(|index| vec![format!("node{}", index + 1)])?;
        let entrypoint = rest_of_line(COMPOSE, "entrypoint: ")?.trim_matches(['[', ']']);
        let volume = tempfile::tempdir()?;
        let mut secret = nodes[0].command(&entrypoint.splitn(3, ", ").map(unquoted).collect::<Vec<_>>())?;
        secret.current_dir(volume.path());
        run(secret).await?.success()?;
        let shared = block(COMPOSE, "x-environment: &environment")?;
        for (node, number) in nodes.iter_mut().zip(1..) {
            let own = block(&block(COMPOSE, &format!("node{number}:"))?, "environment:")?;
            node.variables = image_variables();
            for (name, value) in shared.lines().chain(own.lines()).filter_map(|line| line.split_once(": ")) {
                node.variables.insert(name.to_owned(), unquoted(value).to_owned());
            }
            node.variables.remove("<<");
            node.mount_empty(DATA)?;
            node.mount_empty("/run/caskade")?;
            std::fs::copy(volume.path().join("secret"), node.path("/run/caskade/secret"))?;
        }
        let command: Vec<String> = serde_json::from_str(rest_of_line(DOCKERFILE, "ENTRYPOINT ")?)?;
        start_one_by_one(&mut nodes, &command).await?;
        let health_check: Vec<String> = serde_json::from_str(rest_of_line(DOCKERFILE, "CMD ")?)?;
        run(nodes[0].command(&health_check)?).await?.success().map(drop)
    });
}

#[test]
fn units_with_the_proposed_settings_found_one_cluster_when_all_are_there() {
    with_own_nodes(LIMIT, async || {
        let mut nodes = Container::three(|index| vec![format!("db{}", index + 1)])?;
        let enabled = |line: &'static str| line.strip_prefix("# ").filter(|rest| rest.contains(" = "));
        let settings: Vec<&str> = SETTINGS.lines().map(|line| enabled(line).unwrap_or(line)).collect();
        for node in &mut nodes {
            // The default address is the same on all machines.
            node.variables.insert("CASKADE_HTTP_LISTEN".to_owned(), "127.0.0.1:7908".to_owned());
            node.mount_empty(DATA)?;
            node.mount_empty("/etc/caskade")?;
            std::fs::write(node.path("/etc/caskade/caskd.toml"), node.mapped(&settings.join("\n")))?;
            let secret = node.path("/etc/caskade/secret");
            std::fs::write(&secret, "the secret of the cluster")?;
            std::fs::set_permissions(secret, std::fs::Permissions::from_mode(0o600))?;
        }
        start_one_by_one(&mut nodes, &rest_of_line(UNIT, "ExecStart=")?.split(' ').collect::<Vec<_>>()).await
    });
}
