# For the harness's own repository. Needs a shell runner with Rust, `ci/setup --cross` and the tag `harness`. A git tag creates a
# release with the packages, their sha256 and the runner's provenance statement. Use with `include: {local: ci/gitlab/release.yml}`.
.release:
  tags: [harness]
  rules:
    - if: $CI_COMMIT_TAG =~ /^v[0-9]/

package:
  extends: .release
  timeout: 4h
  variables:
    # Pinned for reproducible builds.
    RUSTUP_TOOLCHAIN: 1.95.0
    # Writes the provenance statement, artifacts-metadata.json, next to the artifacts.
    RUNNER_GENERATE_ARTIFACTS_METADATA: "true"
  script:
    - rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target aarch64-unknown-linux-gnu
    - package=$(ci/package --verify | tail -n 1)
    - ci/installed "$package"
    - ci/package --verify arm64
    # Tests installing with cargo, as described in docs/hosts.md.
    - ci/installed
  artifacts:
    name: package
    paths:
      - target/package/

# A separate job, so that no crate's build script runs while publishing.
release:
  extends: .release
  needs: [package]
  timeout: 10m
  variables:
    # Keep files left by earlier jobs out of the release.
    GIT_STRATEGY: empty
  script:
    - cd target/package
    - sha256sum --check ./*.sha256
    - |
      # Keep the token off the command line, which every user on the machine can read.
      api() { curl --fail --silent --show-error --retry 3 --header @<(printf 'JOB-TOKEN: %s' "$CI_JOB_TOKEN") "$@"; }
      project=$CI_API_V4_URL/projects/$CI_PROJECT_ID
      links='[]'
      for file in *; do
          url=$project/packages/generic/harness/$CI_COMMIT_TAG/$file
          api --upload-file "$file" "$url"
          links=$(jq --arg name "$file" --arg url "$url" '. + [{name: $name, url: $url, link_type: "package"}]' <<< "$links")
      done
      jq --arg tag "$CI_COMMIT_TAG" '{tag_name: $tag, name: $tag, assets: {links: .}}' <<< "$links" |
          api --header 'Content-Type: application/json' --data @- "$project/releases"
