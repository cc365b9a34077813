//! Tests of the export and import of frozen clusters.

use super::*;
use crate::ClusterName;
use crate::manifest::DigestKind;

fn store(dir: &tempfile::TempDir) -> Store {
    Store::open(Utf8Path::from_path(dir.path()).unwrap()).unwrap()
}

/// An image with a root file system that is mostly holes, and a cluster of its machines.
fn frozen(store: &Store, root: &[u8]) -> (FrozenCluster, Image) {
    frozen_as("run-1", store, root)
}

fn frozen_as(name: &str, store: &Store, root: &[u8]) -> (FrozenCluster, Image) {
    let (image, cluster) = ("ab".repeat(16), "cd".repeat(16));
    let work = TempFolder::new(store.dir()).unwrap();
    let file = File::create_new(work.dir.join(ROOT)).unwrap();
    file.set_len(64 << 20).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, root, 5 << 20).unwrap();
    let sealed = FileEntry::seal(&work.dir, ROOT, DigestKind::Sparse).unwrap();
    store.register(IMAGES, work, &Manifest::new(&image, "debian", "v1", None, vec![sealed])).unwrap();
    let place = store.new_cluster(1).unwrap().unwrap();
    std::fs::write(place.dir().join("a.memory"), "all of it").unwrap();
    let name = ClusterName { id: cluster.clone(), scenario: name.to_owned(), k3s: "v1".to_owned(), image };
    place.register(&name, &["a.memory".to_owned()]).unwrap();
    (store.cluster(&cluster).unwrap().unwrap(), store.image(&name.image).unwrap().unwrap())
}

fn of_lab(name: &str) -> Option<String> {
    name.eq_ignore_ascii_case("run-1").then(|| "cd".repeat(16))
}

fn exported(store: &Store, frozen: &(FrozenCluster, Image)) -> Vec<u8> {
    let mut archive = Vec::new();
    store.export(&frozen.0, &[&frozen.1], &mut archive).unwrap();
    archive
}

#[test]
fn cluster_imports_on_a_host_that_rebuilt_the_image() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (here, there) = (store(&here), store(&there));
    let taken = frozen(&here, b"packages of Monday");
    let archive = exported(&here, &taken);
    assert!(archive.len() < 1 << 20, "holes are not in it: {}", archive.len());
    drop(frozen(&there, b"packages of Tuesday"));
    for _ in 0..2 {
        assert_eq!(there.import(&*archive, of_lab).unwrap(), Some(("run-1".to_owned(), None)));
    }
    let cluster = there.cluster(taken.0.id()).unwrap().unwrap();
    cluster.check().unwrap();
    assert_eq!(cluster.text("a.memory").unwrap(), "all of it");
    assert_eq!(cluster.path("").metadata().unwrap().permissions().mode() & 0o777, 0o700, "it has keys in it");
    let out_of_the_store = here.dir().join(IMAGES).join(&taken.1.id);
    assert!(there.image(out_of_the_store.as_str()).unwrap().is_none(), "a path was taken for an identifier");
    let image = there.image_with_content(&taken.1.id, &taken.1.root_sha256).unwrap().unwrap();
    assert_eq!(image.root_sha256, taken.1.root_sha256);
    let root = image.files.root.metadata().unwrap();
    assert!(std::os::unix::fs::MetadataExt::blocks(&root) < 1024, "its holes take space");
}

/// Imports a lab of this name where one of that name was frozen in another state.
fn imported_beside_another(scenario: &str) -> Result<Option<(String, Option<String>)>, Error> {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (here, there) = (store(&here), store(&there));
    let archive = exported(&here, &frozen_as(scenario, &here, b"packages"));
    let (cluster, image) = frozen_as(scenario, &there, b"packages");
    let name = ClusterName {
        id: cluster.id().to_owned(),
        scenario: scenario.to_owned(),
        k3s: "v1".to_owned(),
        image: image.id,
    };
    drop(cluster);
    assert!(there.discard_cluster(&name.id, None).unwrap());
    let place = there.new_cluster(1).unwrap().unwrap();
    std::fs::write(place.dir().join("a.memory"), "of another one").unwrap();
    place.register(&name, &["a.memory".to_owned()]).unwrap();
    let imported = there.import(&*archive, of_lab);
    assert_eq!(there.cluster(&name.id).unwrap().unwrap().text("a.memory").unwrap(), "of another one");
    imported
}

#[test]
fn different_lab_with_the_same_name_is_not_mistaken_for_the_archived_one() {
    let error = imported_beside_another("run-1").unwrap_err().to_string();
    assert!(error.contains("a different frozen lab with this name already exists"), "{error}");
}

#[test]
fn lab_frozen_again_locally_is_distinguished_from_the_archived_one() {
    let (name, frozen_here) = imported_beside_another("RUN-1").unwrap().unwrap();
    assert!(name == "RUN-1" && frozen_here.is_some(), "{name} {frozen_here:?}");
}

#[test]
fn existing_intact_image_is_not_unpacked() {
    for is_intact in [true, false] {
        let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (here, there) = (store(&here), store(&there));
        let archive = exported(&here, &frozen(&here, b"packages"));
        let (cluster, image) = frozen(&there, b"packages");
        drop(cluster);
        assert!(there.discard_cluster(&"cd".repeat(16), None).unwrap());
        if !is_intact {
            std::fs::remove_file(&image.files.root).unwrap();
        }
        assert_eq!(there.import(&*archive, of_lab).unwrap(), Some(("run-1".to_owned(), None)));
        let found = there.image_with_content("", &image.root_sha256).unwrap().unwrap();
        assert_eq!((there.list().unwrap().len(), found.id == image.id), if is_intact { (1, true) } else { (2, false) });
        // Otherwise the image would be removed while the cluster stays.
        let cluster = there.cluster(&"cd".repeat(16)).unwrap().unwrap();
        assert_eq!(cluster.manifest.made_from, Some(found.id));
    }
}

#[test]
fn damaged_or_foreign_archive_leaves_nothing_behind() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (here, there) = (store(&here), store(&there));
    let archive = exported(&here, &frozen(&here, b"packages"));
    let mut damaged = archive.clone();
    let at = archive.windows(9).position(|bytes| bytes == b"all of it").unwrap();
    damaged[at] = b'A';
    let mut foreign = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(1);
    foreign.append_data(&mut header, "images/../../x", &b"x"[..]).unwrap_err();
    foreign.append_data(&mut header, "clusters/x/y", &b"x"[..]).unwrap();
    let foreign = foreign.into_inner().unwrap();
    let renamed = |_: &str| Some("ef".repeat(16));
    let error = there.import(&*archive, renamed).unwrap_err().to_string();
    assert_eq!(error, "cannot use the archive: the identifier does not match the contents");
    for (archive, why) in [
        (&archive[..archive.len() / 2], ""),
        (&damaged, "the contents are corrupt"),
        (&foreign, "not a frozen lab"),
        (&[], "no frozen lab found"),
    ] {
        let error = there.import(archive, of_lab).unwrap_err();
        assert!(matches!(&error, Error::Archive(text) if text.contains(why)), "{error}");
        assert!(there.clusters().unwrap().is_empty(), "{why}");
        assert_eq!(there.dir().join(crate::store::TMP).read_dir().unwrap().count(), 0);
    }
}

#[tokio::test]
async fn the_disks_of_the_user_travel_with_their_cluster() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let (here, there) = (store(&dirs[0]), store(&dirs[1]));
    let mut disks = Vec::new();
    for (name, byte) in [("a.img", 1), ("b.img", 2), ("a.img", 1)] {
        let path = Utf8Path::from_path(dirs[2].path()).unwrap().join(name);
        // A partition table with one partition of one sector, and then data.
        let table = [&[0; 450][..], &[0x83, 0, 0, 0, 1, 0, 0, 0, 1], &[0; 51], &[0x55, 0xaa]].concat();
        std::fs::write(&path, [table, vec![byte; (1 << 20) - 512]].concat()).unwrap();
        disks.push(here.ensure_disk(&path, None, &|_| ()).await.unwrap());
    }
    let place = here.new_cluster(1).unwrap().unwrap().based_on(disks.iter().map(|disk| disk.id().to_owned()));
    std::fs::write(place.dir().join("a.memory"), "all of it").unwrap();
    let (id, image) = ("cd".repeat(16), disks[0].id().to_owned());
    let name = ClusterName { id, scenario: "run-1".to_owned(), k3s: "v1".to_owned(), image };
    place.register(&name, &["a.memory".to_owned()]).unwrap();
    let mut archive = Vec::new();
    here.export(&here.cluster(&name.id).unwrap().unwrap(), &[], &mut archive).unwrap();
    assert!(archive.len() < 3 << 20, "a disk is in it twice: {}", archive.len());
    for _ in 0..2 {
        assert_eq!(there.import(&*archive, of_lab).unwrap(), Some(("run-1".to_owned(), None)));
    }
    for disk in &disks {
        let imported = there.disk(&disk.content_sha256).unwrap().unwrap();
        assert_eq!(std::fs::read(imported.base).unwrap(), std::fs::read(&disk.base).unwrap());
    }
}
