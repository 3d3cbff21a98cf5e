# Images of Druid's programs, with one target for each:
#
#   docker buildx build --platform linux/amd64,linux/arm64 -f deploy/images/Dockerfile --target etcd-steward -t druid/etcd-steward:dev .
#
# Each image contains the static program and the certificates of public CAs, and sets a user. It has no shell.

# The compiler runs on the builder's architecture: under emulation it would take hours.
FROM --platform=$BUILDPLATFORM rust:1.95-bookworm AS rust-amd64
ENV MACHINE=x86_64 CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=x86_64-linux-gnu-gcc

FROM --platform=$BUILDPLATFORM rust:1.95-bookworm AS rust-arm64
ENV MACHINE=aarch64 CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc

FROM rust-$TARGETARCH AS build
ARG BUILDARCH TARGETARCH
ENV CARGO_BUILD_TARGET=$MACHINE-unknown-linux-gnu TARGET_CC=$MACHINE-linux-gnu-gcc
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates protobuf-compiler libprotobuf-dev \
      $([ "$TARGETARCH" = "$BUILDARCH" ] || echo "crossbuild-essential-$TARGETARCH") \
 && rustup target add "$CARGO_BUILD_TARGET"
WORKDIR /src
COPY . .
ARG CONTROLLERS="etcd-controller custodian compaction-controller opstask-controller"
ARG PROGRAMS="etcd-steward etcd-launcher druidctl"
RUN cargo build --profile controllers --locked $(printf -- '--bin %s ' $CONTROLLERS) \
 && cargo build --release --locked $(printf -- '--bin %s ' $PROGRAMS) \
 && mkdir -p /out \
 && for p in $CONTROLLERS; do "$MACHINE-linux-gnu-strip" -o "/out/$p" target/*/controllers/"$p"; done \
 && for p in $PROGRAMS; do "$MACHINE-linux-gnu-strip" -o "/out/$p" target/*/release/"$p"; done
RUN mkdir -p /root-fs/etc/ssl/certs \
 && cp /etc/ssl/certs/ca-certificates.crt /root-fs/etc/ssl/certs/ \
 && echo 'nonroot:x:65532:65532::/:/sbin/nologin' >/root-fs/etc/passwd \
 && echo 'nonroot:x:65532:' >/root-fs/etc/group

FROM scratch AS base
COPY --from=build /root-fs /
USER 65532:65532

FROM base AS etcd-controller
COPY --from=build /out/etcd-controller /
ENTRYPOINT ["/etcd-controller"]

FROM base AS custodian
COPY --from=build /out/custodian /
ENTRYPOINT ["/custodian"]

FROM base AS compaction-controller
COPY --from=build /out/compaction-controller /
ENTRYPOINT ["/compaction-controller"]

FROM base AS opstask-controller
COPY --from=build /out/opstask-controller /
ENTRYPOINT ["/opstask-controller"]

FROM base AS etcd-steward
COPY --from=build /out/etcd-steward /out/etcd-launcher /
ENTRYPOINT ["/etcd-steward"]

FROM base AS druidctl
COPY --from=build /out/druidctl /
ENTRYPOINT ["/druidctl"]
