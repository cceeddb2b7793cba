# The broker as a container that takes the place of the official RabbitMQ image: the same ports, the same volume, the same
# user, the same variables, and the same files in /etc/rabbitmq. Build it in the top directory of the repository:
#
#   docker build --file packaging/docker/Dockerfile --tag warren .
#   docker run --publish 5672:5672 --publish 15672:15672 --volume warren:/var/lib/rabbitmq warren

FROM rust:1.100-slim-trixie AS build
WORKDIR /src
COPY . .
# Names of functions stay, for the messages of a panic.
RUN cargo build --locked --profile dist && strip --strip-debug target/dist/warren

FROM debian:trixie-slim
RUN set -eux; \
    groupadd --system --gid 999 rabbitmq; \
    useradd --system --uid 999 --gid rabbitmq --home-dir /var/lib/rabbitmq --no-create-home rabbitmq; \
    directories='/var/lib/rabbitmq /var/log/rabbitmq /etc/rabbitmq /etc/rabbitmq/conf.d /etc/warren'; \
    mkdir -p $directories; \
    chown rabbitmq:rabbitmq $directories; \
    # The container may run as any user (docker run --user).
    chmod 1777 $directories
COPY --from=build /src/target/dist/warren /usr/local/bin/warren
COPY packaging/docker/docker-entrypoint.sh /usr/local/bin/
COPY LICENSE /usr/share/doc/warren/
RUN set -eux; \
    for name in rabbitmq-server rabbitmqctl rabbitmq-diagnostics rabbitmq-queues rabbitmq-plugins rabbitmq-streams rabbitmq-upgrade; do \
        ln -s warren "/usr/local/bin/$name"; \
    done; \
    warren --version

# The tools look for the broker's socket in the data directory, so they need to know it as well.
ENV HOME=/var/lib/rabbitmq LANG=C.UTF-8 WARREN_NODE__DATA_DIR=/var/lib/rabbitmq/warren
VOLUME /var/lib/rabbitmq
WORKDIR /var/lib/rabbitmq
EXPOSE 5672 5671 5552 5551 15672 15671 15692 25672
HEALTHCHECK --interval=30s --timeout=10s --start-period=60s CMD ["rabbitmq-diagnostics", "-q", "ping"]
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["rabbitmq-server"]
