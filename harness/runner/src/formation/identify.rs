//! The identify phase: checks that each guest is the node that the plan says it is (FM-3).

use std::net::IpAddr;

use crate::cluster::network_script::addresses_of_others;
use crate::context::{Context, PhaseResult};
use guest::answers::network::{GuestIdentity, Hostname, Id};
use model::plan::{NodePlan, Phase};
use record::exit::Blame;
use record::failure::Failure;

/// The identity that a guest has to report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Identity {
    /// The seed's id, from the plan's files.
    pub(crate) seed: String,
    pub(crate) image: String,
}

/// Compares the identity that a guest reported with the plan.
///
/// # Errors
/// Every difference, worded `identify: NODE: FIELD is "…", plan says "…"`.
pub(crate) async fn identify(
    cx: &Context,
    who: &GuestIdentity,
    node: &NodePlan,
    expected: &Identity,
) -> Result<(), Failure> {
    cx.phase(Phase::Identify, Some(&node.name), "the hostname, seed, image and addresses to be verified", async {
        let differences = differences(who, node, expected);
        if differences.is_empty() {
            return Ok(PhaseResult::new((), format!("seed {}, image {}", expected.seed, short(&expected.image))));
        }
        let mut failure =
            Failure::new(Blame::Harness, format!("{} is not the node the plan says it is (FM-3)", node.name))
                .hint("the node was given the wrong seed or image; check the seeds and digests in plan.json");
        for difference in differences {
            failure = failure.because(difference);
        }
        Err(failure)
    })
    .await
}

/// Checks that a guest has no address of another node (FM-3).
pub(crate) fn check_no_address_of_another(who: &GuestIdentity, node: &NodePlan) -> Result<(), Failure> {
    let taken = |(other, address): (&str, IpAddr)| {
        let interface = &who.addresses.iter().find(|is| is.address == address)?.interface;
        let (name, disk) = (&node.name, &node.own_image.as_ref()?.disk);
        let failure = Failure::new(Blame::Configuration, format!("{name} is not the node the plan says it is (FM-3)"))
            .because(format!("identify: {name}: address on {interface} is {address}, which the plan gives to {other}"))
            .hint(format!(
                "{disk} seems to be built for {other}; check which disk each node boots, and the order of the nodes"
            ));
        Some(failure.in_phase(Phase::Identify))
    };
    addresses_of_others(node).find_map(taken).map_or(Ok(()), Err)
}

fn short(digest: &str) -> &str {
    digest.get(..16).unwrap_or(digest)
}

fn differences(who: &GuestIdentity, node: &NodePlan, expected: &Identity) -> Vec<String> {
    let mut found = Vec::new();
    let mut compare = |what: &str, is: Option<&str>, plan: &str| {
        if is != Some(plan) {
            let is = is.unwrap_or_default();
            found.push(format!("identify: {}: {what} is {is:?}, plan says {plan:?}", node.name));
        }
    };
    compare("hostname", who.hostname.as_ref().map(Hostname::as_str), &node.hostname);
    compare("seed id", who.seed.as_ref().map(Id::as_str), &expected.seed);
    compare("image digest", who.image.as_ref().map(Id::as_str), &expected.image);
    for planned in &node.addresses {
        let on_interface = who.addresses.iter().filter(|is| is.interface.as_str() == planned.interface);
        let present: Vec<_> = on_interface.map(|is| format!("{}/{}", is.address, is.prefix)).collect();
        let plan = format!("{}/{}", planned.address, planned.prefix);
        if !present.contains(&plan) {
            compare(&format!("address on {}", planned.interface), Some(&present.join(", ")), &plan);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use guest::answers::network::Answer;
    use guest::answers::output::GuestOutput;
    use model::plan::testing::plan_of;

    #[test]
    fn differences_from_the_plan_are_named() {
        let plan = plan_of("simple");
        let node = &plan.nodes[0];
        let expected = Identity { seed: "ab".to_owned(), image: "cd".to_owned() };
        let of = |text: &str| {
            let answer = Answer::read(&GuestOutput::from(text.as_bytes().to_vec()), &[]).unwrap();
            differences(&answer.who, node, &expected)
        };
        let good = "hostname server-1\nseed ab\nimage cd\naddr lo 127.0.0.1/8\naddr eth1 192.168.1.1/24\n";
        assert_eq!(of(good), Vec::<String>::new());
        assert_eq!(
            of("hostname server-2\nseed \nimage cd\naddr eth1 192.168.1.2/24\naddr eth1 10.0.0.1/8\n"),
            [
                "identify: server-1: hostname is \"server-2\", plan says \"server-1\"",
                "identify: server-1: seed id is \"\", plan says \"ab\"",
                "identify: server-1: address on eth1 is \"192.168.1.2/24, 10.0.0.1/8\", plan says \"192.168.1.1/24\"",
            ]
        );
    }

    #[test]
    fn an_own_image_with_the_address_of_another_node_is_not_waited_for() {
        let plan = model::plan::testing::plan_with_own_image("vlans");
        let (node, sys) = (&plan.nodes[0], tempfile::tempdir().unwrap());
        let (code, stdout) = crate::cluster::network_script::tests::run_script(
            node,
            "3: eth1.200    inet 192.168.200.2/24 brd scope global\n",
            sys.path(),
        );
        assert_eq!(code, Some(0), "{stdout}");
        let who = guest::answers::network::Answer::read(&stdout.into_bytes().into(), &[]).unwrap().who;
        let failure = check_no_address_of_another(&who, node).unwrap_err();
        assert!(
            failure
                .one_line()
                .contains("server-1: address on eth1.200 is 192.168.200.2, which the plan gives to server-2")
        );
    }
}
