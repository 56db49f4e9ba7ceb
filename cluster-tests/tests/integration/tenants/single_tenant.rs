//! A cluster without tenants takes the data of one tenant, and of senders that name none.

use koios_cluster_tests::push::{ms, named};
use koios_cluster_tests::scratch;
use koios_cluster_tests::wait::until_equal;

use super::*;

fn sample(metric: &str) -> Push {
    Push::v1(vec![named(metric, &[(ms(), 1.0)])])
}

/// The status of a query for `tenant`. It never makes that the tenant of the cluster.
async fn read_status(node: &Node, tenant: &str) -> u16 {
    get(node, tenant, "/api/v1/query", &[("query", "1")]).await.0
}

#[tokio::test]
async fn a_second_tenant_is_refused_on_every_node_until_it_is_accepted() {
    let dir = scratch();
    let first = plain_spec("n0", dir.path(), "");
    let mut nodes = [first.start(), plain_spec("n1", dir.path(), "").join(&first).start()];
    all_ready(&nodes).await;
    assert_eq!(read_status(&nodes[0], "bank").await, 200);
    write(&nodes[0], "shop", vec![named("orders", &[(ms(), 1.0)])]).await;
    until_equal(403, async || Ok(read_status(&nodes[1], "bank").await)).await;

    let json = vec![("content-type", "application/json")];
    let other = |path, headers| Push { path, headers, body: "{}".into() };
    for node in &nodes {
        for request in [
            sample("salaries"),
            other("/v1/metrics", json.clone()),
            other("/config/v1/rules/team", Vec::new()),
            other("/api/v1/admin/tsdb/import", Vec::new()),
            other("/api/v1/admin/tsdb/delete_series?match[]=orders", Vec::new()),
        ] {
            for header in [HEADER, "THANOS-TENANT"] {
                let mut request = request.clone();
                request.headers.push((header, "bank"));
                let reply = request.to(node.spec.http()).await.unwrap();
                assert_eq!(reply.status, 503, "{}", reply.body);
                assert!(reply.body.contains("--tenants.accept=shop,bank"), "{}", reply.body);
            }
        }
        for tenant in ["shop", DEFAULT, "anonymous"] {
            write(node, tenant, vec![named("orders", &[(ms(), 1.0)])]).await;
        }
        assert_eq!(sample("orders").to(node.spec.http()).await.unwrap().status, 204);
        assert_eq!(vector(node, "shop", "count(orders or salaries)").await.unwrap(), ["{} 1"]);
        assert_eq!(vector(node, "shop", "salaries").await.unwrap(), [""; 0]);
    }

    // The node that has only heard of the name knows it without its peer.
    let saved = nodes[1].spec.dir.join("cluster/first-tenant.json");
    until_equal(true, async || Ok(saved.exists())).await;
    nodes.iter_mut().for_each(Node::kill);
    nodes[1] = nodes[1].spec.start();
    until_equal(true, async || {
        let reply = sample("salaries").headers(&[(HEADER, "bank")]).to(nodes[1].spec.http()).await?;
        assert_eq!(reply.status, 503, "{}", reply.body);
        Ok(reply.body.contains("--tenants.accept=shop,bank"))
    })
    .await;

    nodes[1].kill();
    nodes[0] = nodes[0].spec.clone().arg("--tenants.accept=*").start();
    nodes[1] = nodes[1].spec.clone().arg("--tenants.accept=bank,lab").start();
    all_ready(&nodes).await;
    for (at, tenant, status) in [(0, "shop", 204), (0, "any", 204), (1, "bank", 204), (1, "shop", 503)] {
        until_equal(status, async || Ok(send(&nodes[at], tenant, sample("salaries")).await.status)).await;
    }
}
