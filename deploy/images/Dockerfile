# Images of Druid's programs, with one target for each. This is the way to build them on a system other than Linux:
#
#   docker build -f deploy/images/Dockerfile --target etcd-steward -t druid/etcd-steward:0.7.0 .
#
# `--platform linux/amd64,linux/arm64` builds both architectures, and `--build-arg PROFILE=dev` builds quickly, without optimizing.
# For another architecture, buildah 1.28 needs its own as `--build-arg BUILDPLATFORM=linux/amd64`.
# Each image contains the static program, the certificates of public CAs and the licences, and sets a user. It has no shell.

# The compiler runs on the builder's architecture: under emulation it would take hours.
FROM --platform=$BUILDPLATFORM docker.io/library/rust:1.100-bookworm AS build
ARG TARGETARCH
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates jq protobuf-compiler libprotobuf-dev \
      $([ "$TARGETARCH" = "$(dpkg --print-architecture)" ] || echo "crossbuild-essential-$TARGETARCH")
WORKDIR /src
COPY . .
ARG PROFILE
RUN deploy/programs.sh "$TARGETARCH" /out "$PROFILE"
RUN mkdir -p /root-fs/etc/ssl/certs /root-fs/licenses \
 && cp LICENSE /out/NOTICES.txt /root-fs/licenses/ \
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
