# From the repository root: docker build -f examples/deploy/Dockerfile -t quorumor .
FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked

FROM debian:bookworm-slim
RUN useradd --system quorumor && install -d -o quorumor -m 700 /data /secrets
COPY --from=build /source/target/release/quorumor /usr/local/bin/
USER quorumor
WORKDIR /data
VOLUME /data
EXPOSE 7400/udp 7401 7402
ENTRYPOINT ["quorumor"]
CMD ["node"]
