# docker build -f deploy/Dockerfile -t highwater:0.6.0 .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    make dist && tar -xf dist/*.tar.gz -C /tmp && deploy/rootfs.sh /tmp/highwater-* /rootfs

FROM scratch
COPY --from=build /rootfs /
USER 65532:65532
WORKDIR /data
ENV PATH=/usr/local/bin XDG_STATE_HOME=/var/lib SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
EXPOSE 7420
ENTRYPOINT ["highwater"]
CMD ["--help"]
