//! Pulls that break off, and what they leave in the cache.

use super::*;

#[tokio::test]
async fn a_node_never_gets_all_of_a_blob_that_was_restarted() {
    let (bench, content, layer) = (Bench::new(), Content::default(), program(62, 700_000));
    let (path, whole) = (content.push("amd64", &layer), layer.clone());
    let (layer_path, is_read) = (path.clone(), Arc::new(Mutex::new(false)));
    let may_go_on = Arc::clone(&is_read);
    let server = Server::start(move |request, number| match request.range() {
        _ if request.path() != layer_path => content.reply(request),
        None if number == 1 => Reply::ok(&[9; 700_000]).cut(700_000, 400_000),
        None => Reply::ok(&whole),
        Some(start) if *may_go_on.lock().unwrap() => Reply::rest(&whole, start, "\"one\""),
        Some(_) => Reply::new("503 Service Unavailable", &[("Retry-After", "2")], b""),
    });
    let run = Run::new(&bench, server.address);
    assert_eq!(run.get(TAG).await.0, 200);
    let mut node = run.send("GET", &path).await;
    let mut received = vec![0; 100_000];
    node.read_exact(&mut received).await.unwrap();
    *is_read.lock().unwrap() = true;
    node.read_to_end(&mut received).await.unwrap();
    let head = received.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap() + 4;
    assert!(received[head] == 9 && received.len() - head < layer.len(), "{} bytes", received.len() - head);
    assert!(run.get(&path).await.1 == layer);
}

#[tokio::test]
async fn the_last_known_image_is_one_whose_layers_are_cached() {
    let (bench, content, is_down) = (Bench::new(), Content::default(), Arc::new(Mutex::new(false)));
    content.push("amd64", b"old");
    let (served, down) = (content.clone(), Arc::clone(&is_down));
    let server = Server::start(move |request, _| match *down.lock().unwrap() {
        true => Reply::new("503 Service Unavailable", &[], b""),
        false => served.reply(request),
    });
    Run::new(&bench, server.address).pull().await;
    // File times are coarse, so make sure that the complete image is the older one.
    for entry in bench.cache().join("registry/images").read_dir().unwrap() {
        std::fs::File::open(entry.unwrap().path()).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    content.push("amd64", b"new");
    assert_eq!(Run::new(&bench, server.address).get(TAG).await.0, 200);
    *is_down.lock().unwrap() = true;
    assert_eq!(Run::new(&bench, server.address).pull().await, b"old");
}
