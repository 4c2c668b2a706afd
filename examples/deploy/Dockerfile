# From the repository root: docker build -f examples/deploy/Dockerfile -t quorumor .
#
# One node per Linux machine. Discovery needs the host's network:
#   docker run --network host -v quorumor:/data quorumor node --create       # the first machine: prints a code
#   docker run -it --network host -v quorumor:/data quorumor node --join     # each other machine: asks for it
#   docker run --network host -v quorumor:/data -d quorumor                  # later starts
# Without it, publish -p 7400:7400/udp -p 7400:7400/tcp, and give the node --advertise THIS_HOST and --peer MEMBER.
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
# Replication, joins, Redis clients and HTTP.
EXPOSE 7400/udp 7400/tcp 7401 7402
ENTRYPOINT ["quorumor"]
CMD ["node"]
