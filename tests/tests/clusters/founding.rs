//! New nodes that name each other in `--bootstrap` found one cluster, whatever the order of their lists.

mod way_back;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Cluster, Node, wait_for_log, with_own_nodes};

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(60);

/// Prepares nodes that all name each other. The list of node `i` begins with node `i + shift`.
fn prepare(nodes: usize, shift: usize) -> Result<Cluster> {
    let mut cluster = Builder::new(nodes).prepare()?;
    let all: Vec<String> = cluster.nodes().iter().map(Node::peer_addr).collect();
    for (index, node) in cluster.nodes_mut().iter_mut().enumerate() {
        let mut list = all.clone();
        list.rotate_left((index + shift) % nodes);
        node.set_bootstrap(Some(list.join(",")));
    }
    Ok(cluster)
}

async fn ensure_one_cluster(cluster: &mut Cluster) -> Result<()> {
    cluster.restart_all().await.inspect_err(|_| cluster.print_logs())?;
    let mut founded = BTreeSet::new();
    for node in cluster.nodes() {
        founded.insert(node.status().await?.cluster_id);
    }
    ensure!(founded.len() == 1, "the nodes founded the clusters {founded:?}");
    Ok(())
}

#[test]
fn nodes_that_each_name_themselves_first_found_one_cluster() {
    with_own_nodes(LIMIT, async || {
        for nodes in [2, 2, 3] {
            ensure_one_cluster(&mut prepare(nodes, 0)?).await?;
        }
        Ok(())
    });
}

#[test]
fn nodes_that_each_name_another_one_first_found_one_cluster() {
    with_own_nodes(LIMIT, async || ensure_one_cluster(&mut prepare(2, 1)?).await);
}

#[test]
fn first_node_founds_alone_and_no_second_one_founds_while_it_is_silent() {
    with_own_nodes(LIMIT, async || {
        let mut cluster = prepare(2, 0)?;
        cluster.nodes_mut().iter_mut().for_each(|node| node.add_flags(&[("--bootstrap-expect", "1")]));
        cluster.node_mut(0)?.restart().await?;
        cluster.node_mut(0)?.pause()?;
        cluster.node_mut(1)?.spawn()?;
        let second = cluster.node(1)?;
        wait_for_log("creates no cluster while", SOON, || second.log()).await?;
        cluster.node_mut(0)?.resume()?;
        ensure_one_cluster(&mut cluster).await
    });
}
