# shellcheck shell=bash
# Sourced by ci/build, ci/package and ci/test.

# static_flags TRIPLE: prints rustc's flags for a statically linked program.
static_flags() {
    case $1 in
        # Rust's static programs for arm64 are not position-independent. If their code is, it can fill the first 4,096 entries
        # of the global offset table, which are all that Debian's libm.a reaches, and linking fails.
        aarch64-*) echo "-C target-feature=+crt-static -C relocation-model=static" ;;
        *) echo "-C target-feature=+crt-static" ;;
    esac
}
