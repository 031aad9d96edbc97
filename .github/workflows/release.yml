# Builds and checks the release files of the selected commit, attaches them to a draft release, and can push the image.
# docs/develop/contributing.md has the steps of a release.
name: release

on:
  workflow_dispatch:
    inputs:
      push-image:
        description: Push the image to this repository's container registry
        type: boolean
        default: false

permissions:
  contents: read

env:
  # The version of the workflow `ci`, because each release of clippy adds lints.
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  build:
    # The checks need Debian, micromamba, and root with namespaces and cgroups.
    runs-on: [self-hosted, linux, x64, debian]
    timeout-minutes: 720
    outputs:
      version: ${{ steps.build.outputs.version }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
          # Keep the packages and the passes of an earlier attempt.
          clean: false
      - name: Install the tools
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools,clippy,rustfmt --target aarch64-unknown-linux-gnu
          apt-get update
          xargs apt-get install --yes --no-install-recommends <.ci/release-packages
          python3 -m venv "$RUNNER_TEMP/zig"
          "$RUNNER_TEMP/zig/bin/pip" install cargo-zigbuild==0.24.1 ziglang==0.17.1 pymysql
          echo "$RUNNER_TEMP/zig/bin" >>"$GITHUB_PATH"
      - name: Build and check the release files
        id: build
        run: |
          .ci/release --minutes 700
          echo "version=$(target/release-checks/x86_64/bin/quorate --version | cut -d ' ' -f 2)" >>"$GITHUB_OUTPUT"
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/release-checks/packages

  draft-release:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
          path: packages
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          VERSION: ${{ needs.build.outputs.version }}
        run: gh release create "v$VERSION" --draft --target "$GITHUB_SHA" --title "Quorate $VERSION" --notes "See docs/changelog.md." packages/*

  image:
    if: inputs.push-image
    needs: [build, draft-release]
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: packages
          path: target/packages
      - uses: docker/setup-qemu-action@v3
      - name: Build and push the image with the released binaries
        env:
          TOKEN: ${{ github.token }}
          VERSION: ${{ needs.build.outputs.version }}
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:$VERSION"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          for architecture in amd64 arm64; do
            dpkg-deb --extract target/packages/quorate_*_"$architecture".deb "target/$architecture"
            docker buildx build --platform "linux/$architecture" --file crates/quorate/containers/Containerfile \
              --build-arg BINARY=released --build-context "released=target/$architecture" --tag "$image-$architecture" --push .
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
