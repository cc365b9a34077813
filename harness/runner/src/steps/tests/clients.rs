//! What the owner of a lab does before it runs a client's steps.

use ::k3s::airgap::AirgapImages;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;

use super::*;
use crate::steps::client::Client;
use crate::steps::client::protocol::Hello;

/// The run's command-line options also apply to steps that are run on its lab later.
#[tokio::test]
async fn an_upgrade_brings_images_if_the_run_had_them() {
    let mut bench = Bench::new(json!([{"k3s": "upgrade", "to": "release:v9.9.9+k3s2"}])).await;
    bench.cx.plan.airgap_images = AirgapImages::Release;
    let (asked, was_asked) = std::sync::mpsc::channel();
    bench.host_context.provide = Arc::new(move |scenario, _, _, _| {
        asked.send(scenario.airgap_images.clone()).unwrap();
        Ok(Vec::new())
    });
    let (ours, mut theirs) = UnixStream::pair().unwrap();
    let hello = Hello { steps: Some(1..=1), ..Hello::default() };
    theirs.write_all(format!("{}\n", json!(hello)).as_bytes()).await.unwrap();

    let client = Client::open(ours, &bench.cx, &bench.host_context, &bench.cx.guard).await.unwrap();
    let steps = client.next_steps(&bench.cx, &[], &client.caller(), false).await;
    assert_eq!(steps.unwrap().len(), 1);
    assert_eq!(was_asked.try_recv(), Ok(AirgapImages::Release));
}
