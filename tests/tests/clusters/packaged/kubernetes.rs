//! The pods of the StatefulSet, through the loss of a volume and through a change of their number.

use anyhow::{Context, Result, ensure};
use caskade_api::{EXIT_NO_MEMBER, GiveUpAnswer};
use caskade_tests::{eventually, run, with_own_nodes};

use super::container::Container;
use super::{
    DATA, LIMIT, MANIFEST, SOON, block, expect_no_founding, image_variables, unquoted, wait_healthy,
};

const NAMESPACE: &str = "shop";

/// Returns the value of a key in an item of a list, which is on one line or on several.
fn field<'a>(item: &'a str, key: &str) -> Option<&'a str> {
    let rest = item.split_once(&format!("{key}: "))?.1.lines().next()?;
    // In a plain value, only a comma with a blank ends it.
    Some(unquoted(rest.split(", ").next()?.trim_end_matches('}')))
}

/// Returns the items of the list under a key.
fn items(key: &str) -> Result<Vec<String>> {
    let list = format!("\n{}", block(MANIFEST, key)?);
    Ok(list.split("\n- ").skip(1).map(str::to_owned).collect())
}

fn pods() -> Result<[Container; 3]> {
    let names = |index| {
        let short = format!("caskade-{index}.caskade-nodes");
        vec![format!("{short}.{NAMESPACE}.svc"), short]
    };
    let mut pods = Container::three(names)?;
    for (index, pod) in pods.iter_mut().enumerate() {
        pod.variables = image_variables();
        for item in items("env:")? {
            let mut value = match (field(&item, "value"), field(&item, "fieldPath"), field(&item, "key")) {
                (Some(value), ..) => value.to_owned(),
                (_, Some("metadata.name"), _) => format!("caskade-{index}"),
                (_, Some("metadata.namespace"), _) => NAMESPACE.to_owned(),
                (.., Some(key)) => format!("the-secret-of-{key}"),
                // A label that the pod lacks.
                _ => String::new(),
            };
            for (name, earlier) in &pod.variables {
                value = value.replace(&format!("$({name})"), earlier);
            }
            pod.variables.insert(field(&item, "name").context("a name")?.to_owned(), value);
        }
        pod.mount_empty(DATA)?;
    }
    Ok(pods)
}

/// Starts the container of a pod that exists.
fn start_container(pod: &mut Container) -> Result<()> {
    let command = field(&MANIFEST.replace(", ", ","), "command").context("a command")?.to_owned();
    let mut words: Vec<String> = command.trim_matches(['[', ']']).split(',').map(str::to_owned).collect();
    words.push(block(MANIFEST, "- |")?);
    pod.start(&words)
}

/// Starts a new pod: of its volumes, only the claim has contents from before.
fn create_pod(pod: &mut Container) -> Result<()> {
    let volumes = items("volumes:")?;
    for mount in items("volumeMounts:")? {
        let path = field(&mount, "mountPath").context("a path")?;
        let Some(volume) = volumes.iter().find(|it| field(it, "name") == field(&mount, "name")) else {
            ensure!(path == DATA, "the claim is mounted at {path}");
            continue;
        };
        pod.mount_empty(path)?;
        if let Some(file) = field(volume, "path") {
            std::fs::write(
                pod.path(path).join(file.trim_end_matches([']', '}'])),
                "the secret of the cluster",
            )?;
        }
    }
    start_container(pod)
}

async fn cluster_with_a_key() -> Result<[Container; 3]> {
    let mut pods = pods()?;
    pods.iter_mut().try_for_each(create_pod)?;
    wait_healthy(&pods).await?;
    pods[0].exec("caskctl set greeting hello").await?.success()?;
    Ok(pods)
}

/// Removes a member whose volume is lost. After a stop of all nodes, partitions may wait for its copies.
async fn remove(pod: &Container, lost: &str) -> Result<()> {
    if let Ok(json) = pod.exec("caskctl --json partition give-up all").await?.success() {
        let loss: GiveUpAnswer = serde_json::from_str(&json)?;
        ensure!(loss.partitions.iter().all(|partition| partition.holder == lost), "another node is down");
        if !loss.partitions.is_empty() {
            let confirm = ["caskctl", "partition", "give-up", "all", "--confirm", &loss.confirmation];
            run(pod.command(&confirm)?).await?.success()?;
        }
    }
    pod.exec(&format!("caskctl plan remove {lost} --commit")).await?.success().map(drop)
}

#[test]
fn first_pod_without_its_volume_founds_no_second_cluster_and_joins_when_the_others_return() {
    with_own_nodes(LIMIT, async || {
        let mut pods = cluster_with_a_key().await?;
        let before = pods[0].status().await?;
        pods.iter_mut().for_each(Container::kill);
        pods[0].mount_empty(DATA)?;
        create_pod(&mut pods[0])?;
        expect_no_founding(&pods[0]).await?;

        pods[1..].iter_mut().try_for_each(create_pod)?;
        pods[0].wait_ready().await?;
        let after = pods[0].status().await?;
        ensure!(after.cluster_id == before.cluster_id && after.node_id != before.node_id, "{after:#?}");
        // The member must be declared down first.
        eventually("the lost member is removed", SOON, async || remove(&pods[0], &before.node_id).await)
            .await?;
        wait_healthy(&pods).await?;
        ensure!(pods[0].exec("caskctl get greeting").await?.success()? == "hello");
        Ok(())
    });
}

#[test]
fn pod_exports_and_after_a_leave_returns_only_with_a_scale_up() {
    with_own_nodes(LIMIT, async || {
        let mut pods = cluster_with_a_key().await?;
        let exported = pods[0].exec("caskctl export").await?.success()?;
        ensure!(exported.contains("greeting"), "{exported}");

        let left = pods[2].status().await?.node_id;
        pods[0].exec(&format!("caskctl plan leave {left} --commit")).await?.success()?;
        ensure!(pods[2].wait_end().await? == Some(0));
        // A node that joined again now would be a member at the scale-down.
        start_container(&mut pods[2])?;
        ensure!(pods[2].wait_end().await? == Some(EXIT_NO_MEMBER.into()));

        create_pod(&mut pods[2])?;
        wait_healthy(&pods).await?;
        ensure!(pods[2].status().await?.node_id != left, "the node has returned with its former id");
        ensure!(pods[2].path(DATA).join("store.removed-1").is_dir(), "the former store was not kept");
        ensure!(pods[2].exec("caskctl get greeting").await?.success()? == "hello");
        Ok(())
    });
}
