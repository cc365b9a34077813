//! Tokens with which agents join.

use std::time::Duration;

use crate::common::{Node, wait_until};

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn agents_join_with_bootstrap_tokens_until_they_expire() {
    let (mut first, mut agent, mut late) = (Node::new(16, 1), Node::new(16, 2), Node::new(16, 3));
    first.start("server", &["--cluster-init"]);
    first.wait_ready();
    let create = |ttl: &str| {
        let (code, output) = first.run(&["token", "create", "--ttl", ttl, "--description", "for a test"]);
        assert_eq!(code, 0, "{output}");
        output.trim().to_owned()
    };
    let (for_ever, short) = (create("0"), create("1s"));
    let url = first.url();
    agent.start("agent", &["--server", &url, "--token", &for_ever]);
    agent.wait_ready();
    wait_until("the short token is removed", Duration::from_secs(20), || {
        let listed = first.run(&["token", "list"]).1;
        assert!(listed.contains("<forever>"), "{listed}");
        listed.lines().count() == 2
    });
    late.start("agent", &["--server", &url, "--token", &short]);
    wait_until("the late agent is refused", Duration::from_secs(20), || {
        late.log().contains("failed to retrieve configuration from server: not authorized")
    });

    // A server refuses such a token with a message.
    let mut server = Node::new(16, 4);
    server.start("server", &["--server", &url, "--token", &for_ever]);
    assert_eq!(server.wait_exit(EXIT_TIMEOUT).code(), Some(1));
    assert!(server.log().contains("failed to normalize server token"), "{}", server.log());
    let id = for_ever.rsplit("::").next().unwrap().split('.').next().unwrap();
    assert_eq!(first.run(&["token", "delete", id]), (0, format!("bootstrap token \"{id}\" deleted\n")));
    assert_eq!(first.run(&["token", "delete", id]).0, 1);
}
