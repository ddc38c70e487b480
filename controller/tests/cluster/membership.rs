//! Tests of controllers that join and leave.

use std::fs;
use std::path::Path;

use hearth_proto::internal::v1 as pb;

use crate::harness::{Cluster, create, get, name, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_to_three_and_survives_its_first_controller() {
    let mut cluster = Cluster::start(1).await;
    cluster.function(1, &create("f")).await;
    for id in [2, 3] {
        cluster.start_node(id, false).await;
        let members = cluster.add(1, id).await;
        assert!(members.iter().any(|m| m.id == id && m.voter), "{members:?}");
    }
    cluster.leader().await;
    cluster.function(3, &get("f")).await;
    cluster.kill(1);
    cluster.leader().await;
    // The added controllers must also have the code that was uploaded while the cluster had a
    // single controller.
    cluster.function(2, &create("g")).await;

    let remove = pb::RemoveControllerRequest { id: 1 };
    let follower = cluster.follower().await;
    // Retry while the message log's groups are still electing their leaders. Any other error fails
    // the test.
    let reply = until("the removal", async || {
        match cluster.admin(follower).remove_controller(remove).await {
            Err(status) if status.message().contains("waiting for the message log") => None,
            reply => Some(reply.unwrap()),
        }
    })
    .await;
    let ids = |reply: pb::MembersReply| {
        let mut ids: Vec<u64> = reply.members.iter().map(|m| m.id).collect();
        ids.sort_unstable();
        ids
    };
    assert_eq!(ids(reply.into_inner()), [2, 3]);
    until("the change everywhere", async || {
        let reply = cluster.admin(follower).members(pb::MembersRequest {}).await;
        (ids(reply.unwrap().into_inner()) == [2, 3]).then_some(())
    })
    .await;
}

/// openraft still reports a removed leader until the next election. Requests in that time must not
/// be forwarded to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_controller_says_so_right_after_the_leader_was_removed() {
    let mut cluster = Cluster::start(1).await;
    cluster.start_node(2, false).await;
    cluster.add(1, 2).await;
    let remove = |id| pb::RemoveControllerRequest { id };
    cluster.admin(2).remove_controller(remove(1)).await.unwrap();
    let rejected = cluster.admin(2).remove_controller(remove(2)).await;
    let message = rejected.unwrap_err().message().to_owned();
    assert!(message.contains("last controller"), "{message}");
}

/// The CLI command that added the learner has exited, and so has the leader that accepted it. The
/// next leader must complete the promotion by itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_not_ready_and_the_next_leader_lets_it_vote() {
    let mut cluster = Cluster::start(3).await;
    cluster.function(1, &create("f")).await;
    // Keep the learner from being promoted: it must have all code first, and no controller can
    // supply this blob.
    let copies = [1, 2, 3].map(|id| cluster.blob_path(id, 1));
    let aside = |copy: &Path| copy.with_extension("aside");
    until("copies everywhere", async || {
        copies.iter().all(|copy| copy.exists()).then_some(())
    })
    .await;
    for copy in &copies {
        fs::rename(copy, aside(copy)).unwrap();
    }
    let leader = cluster.leader().await;
    cluster.start_node(4, false).await;
    // Each voter must have the entry, or it could be lost with the leader.
    let is_learner = until("a learner", async || {
        for id in [1, 2, 3] {
            let members = cluster.admin(id).members(pb::MembersRequest {}).await;
            let members = members.ok()?.into_inner().members;
            members.iter().find(|m| m.id == 4 && !m.voter)?;
        }
        Some(())
    });
    tokio::select! {
        // Cancel the add request once the controller is a learner, as if the CLI command had
        // exited.
        members = cluster.add(leader, 4) => panic!("{members:?}"),
        () = is_learner => {}
    }
    let page = cluster.readiness(4, "a learner").await;
    assert!(page.starts_with("HTTP/1.1 503"), "{page}");

    cluster.kill(leader);
    for copy in &copies {
        fs::rename(aside(copy), copy).unwrap();
    }
    let page = cluster.readiness(4, "HTTP/1.1 200").await;
    assert!(page.contains("votes"), "{page}");
    let other = cluster.leader().await;
    let members = cluster.add(other, 4).await;
    assert!(members.iter().any(|m| m.id == 4 && m.voter), "{members:?}");
}

/// A pending addition must fail when its controller is removed. Otherwise the CLI command would
/// retry, and bring back the controller that an operator has just removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_addition_ends_with_the_removal_of_its_controller() {
    let mut cluster = Cluster::start(1).await;
    cluster.function(1, &create("f")).await;
    cluster.start_node(2, false).await;
    // Block the blob's directory with a file, so that the controller cannot store the code (as on a
    // full disk) and stays a learner.
    fs::write(cluster.blob_path(2, 1).parent().unwrap(), "").unwrap();
    let (mut client, addr) = (cluster.admin(1), name(2));
    let adding = client.add_controller(pb::AddControllerRequest { id: 2, addr });
    let removing = async {
        until("a learner", async || {
            let members = cluster.admin(1).members(pb::MembersRequest {}).await;
            let members = members.ok()?.into_inner().members;
            members.iter().any(|m| m.id == 2 && !m.voter).then_some(())
        })
        .await;
        let remove = pb::RemoveControllerRequest { id: 2 };
        cluster.admin(1).remove_controller(remove).await.unwrap();
    };
    let (added, ()) = tokio::join!(adding, removing);
    let rejected = added.unwrap_err();
    assert_eq!(rejected.code(), tonic::Code::FailedPrecondition);
    assert_eq!(
        rejected.message(),
        "controller 2 was removed while it was being added"
    );
}
