# For a tag such as v0.6.0: publishes the archives, the Debian packages and the image, each for x86-64 and arm64.
name: release
on:
  push:
    tags: ["v*"]
permissions: {}
jobs:
  files:
    runs-on: ubuntu-24.04
    # A program needs at least the C library with which it was built.
    container: rust:1.100-bookworm
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          apt-get update
          apt-get install -y --no-install-recommends g++-aarch64-linux-gnu gh
          rustup target add aarch64-unknown-linux-gnu
          git config --global --add safe.directory "$PWD"
      - name: Build
        run: cargo xtask release --tag "$GITHUB_REF_NAME"
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --generate-notes target/packages/*
  image:
    needs: files
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: docker/setup-qemu-action@v3
      - uses: docker/setup-buildx-action@v3
      - name: Build
        run: |
          version=${GITHUB_REF_NAME#v}
          docker buildx build --platform linux/amd64,linux/arm64 --file deploy/docker/Dockerfile --tag "quorate:$version" \
            --build-arg "QUORATE_COMMIT=${GITHUB_SHA::10}" --output "type=oci,dest=$RUNNER_TEMP/quorate-$version-image.tar" .
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release upload "$GITHUB_REF_NAME" "$RUNNER_TEMP"/quorate-*-image.tar
