//! `harness image`: build, list, verify, gc.

use std::fmt::Write as _;
use std::io::Write as _;
use std::time::Duration;

use ::k3s::K3sSource;
use ::k3s::airgap::AirgapImages;
use images::BuildEvent;
use images::recipe::{Recipe, Recipes};
use images::registry::cache::{CachedImage, ImageCache};
use images::release_cache;
use images::store::{GcReport, ImageInfo, Store};
use kvm::{Arch, Supervisor};

use crate::cli::common::terminal::Terminal;
use crate::cli::k3s::K3sArgs;
use crate::cli::{Global, base, block_on, k3s, print, print_value, runtime, usage};
use crate::reporter::Format;
use lab::OwnedTools;
use record::Folders;
use record::error::CommandError;
use record::exit::Blame;
use runner::image::{blame, describe_event, hint, store_folder};
use runner::k3s_binary::{K3sRequest, ResolvedK3s};
use runner::signals::Signals;

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n    harness image build debian-k3s --k3s file:./k3s")]
pub(super) struct Args {
    #[command(subcommand)]
    command: ImageCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ImageCommand {
    /// Build a recipe's image, unless it is already in the store
    #[command(after_help = "Examples:
    harness image build debian-k3s --k3s file:./k3s
    harness image build --packages-only")]
    Build {
        /// The recipe's name
        #[arg(default_value = "debian-k3s")]
        recipe: String,
        /// The k3s to install: file:/path/to/k3s, release:VERSION or standin
        #[arg(long, value_name = "SOURCE", required_unless_present = "packages_only")]
        k3s: Option<K3sSource>,
        /// The architecture to build for [default: this machine's]
        #[arg(long, value_name = "amd64|arm64", env = "HARNESS_ARCH")]
        arch: Option<Arch>,
        /// With false, build the tuned guest of scenarios that have `debian_defaults: false`
        #[arg(long, value_name = "true|false", default_value_t = true, action = clap::ArgAction::Set)]
        #[arg(hide_possible_values = true)]
        debian_defaults: bool,
        /// Only install the recipe's packages, so that a run can build an image for any real k3s in seconds; for the
        /// stand-in, also pass `--k3s standin`
        #[arg(long, conflicts_with = "json")]
        packages_only: bool,
        #[command(flatten)]
        k3s_args: K3sArgs,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List stored images, disks and frozen clusters, and downloaded k3s releases and container images
    #[command(after_help = "Example:\n    harness image list")]
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Verify the checksums of all images, disks, frozen clusters and container images
    #[command(after_help = "Example:\n    harness image verify")]
    Verify,
    /// Remove leftovers of earlier builds, and images, disks, frozen clusters and downloads that have not been used
    /// for a while
    #[command(after_help = "Examples:
    harness image gc --unused-days 0
    harness image gc --max-gib 40
    harness image gc --remove-lab formed")]
    Gc {
        /// Keep anything used within this many days
        #[arg(long, default_value_t = 14)]
        unused_days: u32,
        /// Maximum total size of images, disks, frozen clusters and frozen labs; the least recently used are removed
        /// first
        #[arg(long)]
        max_gib: Option<u32>,
        /// Remove the lab that was frozen under this name; such labs are kept otherwise. May be repeated
        #[arg(long, value_name = "NAME")]
        remove_lab: Vec<String>,
    },
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let folders = global.folders()?;
    let store =
        Store::open(&store_folder(&folders)).map_err(|error| store_error("failed to open the image store", &error))?;
    match args.command {
        ImageCommand::Build { recipe, arch, debian_defaults, k3s, packages_only: true, .. } => {
            packages(&store, &recipe_named(&recipe, arch, debian_defaults)?, k3s.as_ref())
        }
        ImageCommand::Build { recipe, arch, debian_defaults, k3s, k3s_args, json, .. } => {
            let k3s =
                k3s.ok_or_else(|| CommandError::plain(Blame::Configuration, "--k3s is required to build an image"))?;
            let options = k3s_args.options();
            let airgap_images = k3s_args.airgap_images(&k3s, &AirgapImages::None)?;
            let wanted = K3sRequest { source: &k3s, airgap_images: &airgap_images, options: &options };
            build(&folders, &store, &recipe_named(&recipe, arch, debian_defaults)?, &wanted, json)
        }
        ImageCommand::List { json } => list(&folders, &store, json),
        ImageCommand::Verify => verify(&folders, &store),
        ImageCommand::Gc { unused_days, max_gib, remove_lab } => {
            gc(&folders, &store, unused_days, max_gib, &remove_lab)
        }
    }
}

fn store_error(context: &str, error: &images::Error) -> CommandError {
    let failed = CommandError::new(blame(error), context, error);
    CommandError { hint: failed.hint.clone().or_else(|| hint(error).map(str::to_owned)), ..failed }
}

/// The recipes in the project's folder, and those built into the binary.
pub(super) fn recipes() -> Recipes {
    Recipes::new(Some(base().join("images/recipes")))
}

fn recipe_named(name: &str, arch: Option<Arch>, debian_defaults: bool) -> Result<Recipe, CommandError> {
    let recipes = recipes().with_debian_defaults(debian_defaults);
    recipes.load(name, arch.unwrap_or(Arch::HOST)).map_err(|error| usage("failed to read the recipe", &error))
}

fn build(
    folders: &Folders,
    store: &Store,
    recipe: &Recipe,
    wanted: &K3sRequest<'_>,
    json: bool,
) -> Result<u8, CommandError> {
    let options = &k3s::options_for(wanted.options.clone(), [wanted.source], wanted.airgap_images)?;
    let ResolvedK3s { binary: k3s, signals, runtime } =
        K3sRequest { options, ..*wanted }.resolve(recipe.arch, folders, &Terminal::output(Format::Plain))?;
    let binaries = [k3s.guest_binary()];
    let built = runtime
        .block_on(with_tools(signals, async |tools, on_event| store.ensure(recipe, &binaries, tools, on_event).await));
    // After a signal, a thread may still be reading or writing a large file. Do not wait for it.
    runtime.shutdown_background();
    let image = built?;
    if json {
        print_value(&image)?;
    } else {
        print(&format!("{} {}\n  k3s: {}\n  root: {}\n", image.name, image.id, image.k3s, image.files.root));
    }
    Ok(0)
}

/// Installs the packages for a recipe's images, plus those that `k3s` needs.
fn packages(store: &Store, recipe: &Recipe, k3s: Option<&K3sSource>) -> Result<u8, CommandError> {
    let more = k3s.map(images::k3s::packages).unwrap_or_default();
    block_on(async {
        let signals = Signals::open()?;
        with_tools(signals, async |tools, on_event| store.ensure_packages(recipe, &more, tools, on_event).await).await
    })?;
    print(&format!("installed the packages for {}\n", recipe.name));
    Ok(0)
}

/// Calls `work` with external tools, and prints its events. A signal cancels the work and terminates the tools.
async fn with_tools<T>(
    mut signals: Signals,
    work: impl AsyncFnOnce(&OwnedTools, &(dyn Fn(BuildEvent) + Send + Sync)) -> Result<T, images::Error>,
) -> Result<T, CommandError> {
    let supervisor = Supervisor::new()
        .map_err(|error| CommandError::new(Blame::Environment, "failed to start the process supervisor", &error))?;
    let tools = OwnedTools::new(supervisor.clone());
    let began = std::time::Instant::now();
    // Standard error may be closed; the image is built anyway.
    let print_event = |event: BuildEvent| {
        let _ = writeln!(std::io::stderr(), "[{:6.1} s] {}", began.elapsed().as_secs_f64(), describe_event(&event));
    };
    let built = signals.unless_interrupted(work(&tools, &print_event)).await;
    let built = built.and_then(|built| built.map_err(|error| store_error("failed to build the image", &error)));
    let survivors = supervisor.shutdown(Duration::from_secs(3)).await;
    match survivors.iter().find(|survivor| !survivor.is_uninterruptible()) {
        Some(survivor) => Err(CommandError::plain(Blame::Harness, survivor.to_string())),
        None => built,
    }
}

fn list(folders: &Folders, store: &Store, json: bool) -> Result<u8, CommandError> {
    let images = store.list().map_err(|error| store_error("failed to list images", &error))?;
    let disks = store.disks().map_err(|error| store_error("failed to list disks", &error))?;
    let clusters = store.clusters().map_err(|error| store_error("failed to list frozen clusters", &error))?;
    let downloads =
        release_cache::list(&folders.cache).map_err(|error| store_error("failed to list downloads", &error))?;
    let pulled = ImageCache::new(&folders.cache)
        .list()
        .map_err(|error| store_error("failed to list container images", &error))?;
    if json {
        print_value(&serde_json::json!({
            "images": images, "disks": disks, "clusters": clusters, "downloads": downloads, "container_images": pulled,
        }))?;
        return Ok(0);
    }
    let mut out = String::new();
    let mut add_line = |info: &ImageInfo, what: &str| {
        let fault = info.fault.as_ref().map_or_else(String::new, |fault| format!("  UNUSABLE: {fault}"));
        let id = info.id.get(..12).unwrap_or(&info.id);
        let (name, mib) = (&info.name, info.disk_bytes / (1024 * 1024));
        let k3s = if info.k3s.is_empty() { String::new() } else { format!("  {}", info.k3s) };
        let _ = writeln!(out, "{id}  {what}{name}  {mib} MiB on disk  used {}{k3s}{fault}", info.last_used);
    };
    images.iter().for_each(|info| add_line(info, ""));
    disks.iter().for_each(|info| add_line(info, "disk "));
    for info in &clusters {
        match info.name.strip_suffix(images::ClusterName::RECORDING_SUFFIX) {
            Some(name) => add_line(&ImageInfo { name: name.to_owned(), ..info.clone() }, "recording of "),
            None => add_line(info, "frozen cluster of "),
        }
    }
    if images.is_empty() && disks.is_empty() {
        out.push_str("no images; build one with `harness image build`, or start a run\n");
    }
    for found in &downloads {
        let _ = writeln!(
            out,
            "{} {}  {}  {} MiB on disk  used {}  from {}",
            found.version,
            found.arch,
            found.file,
            found.disk_bytes / (1024 * 1024),
            found.last_used,
            found.url
        );
    }
    for image in &pulled {
        let (mib, CachedImage { name, source, last_used, .. }) = (image.disk_bytes.div_ceil(1024 * 1024), image);
        let _ = writeln!(
            out,
            "{}  container image {name}  {mib} MiB on disk  used {last_used}  from {source}",
            short_digest(image)
        );
    }
    print(&out);
    Ok(0)
}

fn short_digest(image: &CachedImage) -> String {
    image.digest.trim_start_matches("sha256:").chars().take(12).collect()
}

fn verify(folders: &Folders, store: &Store) -> Result<u8, CommandError> {
    let stored = runtime()?.block_on(store.verify()).map_err(|error| store_error("failed to verify images", &error))?;
    let pulled = ImageCache::new(&folders.cache)
        .verify()
        .map_err(|error| store_error("failed to verify container images", &error))?;
    let stored = stored.into_iter().map(|result| (result.id, result.name, result.faults));
    let pulled = pulled.into_iter().map(|(image, damaged)| {
        let faults = damaged.iter().map(|blob| format!("blob {blob} does not match its digest")).collect();
        (short_digest(&image), format!("container image {}", image.name), faults)
    });
    let results: Vec<(String, String, Vec<String>)> = stored.chain(pulled).collect();
    let mut out = String::new();
    for (id, name, faults) in &results {
        let state = if faults.is_empty() { "ok".to_owned() } else { faults.join("; ") };
        let _ = writeln!(out, "{}  {name}  {state}", id.get(..12).unwrap_or(id));
    }
    let bad = results.iter().filter(|(_, _, faults)| !faults.is_empty()).count();
    let _ = writeln!(out, "{} checked, {bad} damaged", results.len());
    print(&out);
    if bad == 0 {
        return Ok(0);
    }
    Err(CommandError::plain(Blame::Environment, format!("{} failed verification", support::text::count_of(bad, "item")))
        .hint("run `harness image gc --unused-days 0` to remove everything that is not in use, and add `--remove-lab NAME` for a named lab that is damaged; the next run rebuilds what it needs"))
}

fn gc(
    folders: &Folders,
    store: &Store,
    unused_days: u32,
    max_gib: Option<u32>,
    labs: &[String],
) -> Result<u8, CommandError> {
    let lab_names = || store.lab_names().map_err(|error| store_error("failed to list frozen labs", &error));
    let named = lab_names()?;
    if let Some(unknown) = labs.iter().find(|lab| !named.contains(lab)) {
        return Err(CommandError::plain(Blame::Configuration, format!("no lab was frozen under the name {unknown}"))
            .hint("list frozen labs with `harness image list`"));
    }
    let unused_for = Duration::from_secs(u64::from(unused_days) * 24 * 3600);
    let max_bytes = max_gib.map(|gib| u64::from(gib) << 30);
    let collected = async {
        let labs = store.remove_labs(labs).await?;
        let images = labs.and(store.gc(unused_for, max_bytes).await?);
        let downloads = release_cache::gc(&folders.cache, unused_for).await;
        let failed = |error: images::Error| GcReport { failed: vec![error.to_string()], ..GcReport::default() };
        Ok(images.and(downloads.unwrap_or_else(failed)))
    };
    let report = runtime()?
        .block_on(collected)
        .map_err(|error: images::Error| store_error("failed to clean up images and downloads", &error))?;
    let mut out = String::new();
    for removed in &report.removed {
        let _ = writeln!(out, "removed {removed}");
    }
    for used in &report.in_use {
        let _ = writeln!(out, "kept {used}: in use");
    }
    for name in lab_names()?.iter().filter(|name| !labs.contains(name)) {
        let _ = writeln!(out, "kept lab {name}: remove it with `--remove-lab {name}`");
    }
    for failed in &report.failed {
        let _ = writeln!(out, "not removed: {failed}");
    }
    let _ = writeln!(out, "{} MiB freed", report.freed_bytes / (1024 * 1024));
    print(&out);
    match report.failed.len() {
        0 => Ok(0),
        failed => Err(CommandError::plain(
            Blame::Environment,
            format!("failed to remove {}", support::text::count_of(failed, "item")),
        )),
    }
}
