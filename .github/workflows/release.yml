# Builds the release files of the selected commit, attaches them to a draft release, and can push the image.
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
  RUSTUP_TOOLCHAIN: "1.90"

jobs:
  build:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.build.outputs.version }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target aarch64-unknown-linux-gnu
          sudo apt-get update
          sudo apt-get install --yes rpm binutils-aarch64-linux-gnu
          python3 -m venv "$RUNNER_TEMP/zig"
          "$RUNNER_TEMP/zig/bin/pip" install cargo-zigbuild==0.24.1 ziglang==0.17.1
          echo "$RUNNER_TEMP/zig/bin" >>"$GITHUB_PATH"
      - name: Build the release files
        id: build
        run: |
          crates/quorate/packaging/release
          echo "version=$(target/x86_64-unknown-linux-gnu/dist/quorate --version | cut -d ' ' -f 2)" >>"$GITHUB_OUTPUT"
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages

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
