# A tag such as v1.0.0 becomes a draft release with the files of docker/release, and an image in the repository's own registry.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/tests.yml

  release:
    needs: tests
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the tools for ARM64
        run: |
          sudo apt-get update
          sudo apt-get install -y debian-archive-keyring gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static
          rustup target add aarch64-unknown-linux-gnu
      - run: docker/release "$GITHUB_REF_NAME"
      - run: tests/ops/release/arm64 target/aarch64-unknown-linux-gnu/release/larder
      - name: Push one image for both architectures
        env:
          TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$version
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          for arch in amd64 arm64; do
            docker tag "larder:$version-$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          awk -v head="## $version" '/^## / { inside = ($0 == head); next } inside' docs/CHANGELOG.md >"$RUNNER_TEMP/notes"
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Larder $version" \
            --notes-file "$RUNNER_TEMP/notes" "target/release-$version"/*
