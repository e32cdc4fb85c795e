# The image: one stage builds, a slim Debian runs. Built from the root of the clone:
#
#   docker build -f docker/Dockerfile --build-arg OTTLA_COMMIT=$(git rev-parse --short=8 HEAD) -t ottla .
#
# The runtime stage keeps `bash` and `sed`, because test modules written for Kafka's image start it
# through their own shell script. cli/tests/image.rs checks this file against the code, and
# scripts/image-test builds and runs the image.

FROM rust:1.100-bookworm AS build
WORKDIR /build
# Packages in a layer of their own: it stays cached while only our code changes.
COPY scripts scripts
RUN scripts/setup
COPY . .
ENV OTTLA_CACHE=/cache
# The commit that --version prints. The build context has no git history.
ARG OTTLA_COMMIT
RUN scripts/build && install -D /cache/target/release/ottla /out/ottla

FROM debian:bookworm-slim
# CA certificates for archives, identity providers and links; openssl for the health check over
# HTTPS; nc for the health checks of compose files; the library that Kerberos loads.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates libgssapi-krb5-2 \
        netcat-openbsd openssl \
    && rm -rf /var/lib/apt/lists/*
# Group 0 may write to the data folders, for containers that run with another user id, such as 1001.
RUN groupadd --gid 1000 appuser \
    && useradd --uid 1000 --gid appuser --home-dir /var/lib/ottla --shell /bin/bash appuser \
    && install -d -o appuser -g appuser /opt/kafka /mnt/shared/config /etc/kafka/secrets \
        /etc/confluent/docker \
    && install -d -o appuser -g 0 -m 775 /var/lib/ottla /var/lib/kafka /var/lib/kafka/data \
        /bitnami /bitnami/kafka /bitnami/kafka/data /opt/bitnami/kafka/config /kafka \
        /tmp/kraft-combined-logs /tmp/kafka-logs
COPY --from=build /out/ottla /usr/local/bin/ottla
# If this Debian lacks a library, the build fails here and not at the first start.
RUN ottla install-scripts /opt/kafka/bin \
    && ottla install-scripts /opt/bitnami/kafka/bin \
    && ottla install-scripts /usr/bin
ENV PATH=$PATH:/opt/kafka/bin
COPY docker/run /etc/kafka/docker/run
COPY docker/start /etc/ottla-start
# Test modules for Confluent's image edit these before they run them.
COPY --chown=appuser docker/run /etc/confluent/docker/run
COPY --chown=appuser docker/run /etc/confluent/docker/launch
COPY --chown=appuser docker/prepared /etc/confluent/docker/configure
COPY --chown=appuser docker/prepared /etc/confluent/docker/ensure
RUN touch /etc/confluent/docker/bash-config
COPY docker/entrypoint /opt/bitnami/scripts/kafka/entrypoint.sh
COPY docker/prepared /opt/bitnami/scripts/kafka/setup.sh
COPY docker/run /opt/bitnami/scripts/kafka/run.sh
RUN ln -s /opt/bitnami/scripts/kafka/entrypoint.sh /opt/bitnami/scripts/kafka/run.sh /
COPY docker/healthy /usr/local/bin/ottla-healthy
# A numeric user id, so that Kubernetes can verify that it is not root.
USER 1000
WORKDIR /var/lib/ottla
VOLUME ["/var/lib/ottla", "/mnt/shared/config", "/etc/kafka/secrets"]
# Kafka's protocol; health and metrics over HTTP.
EXPOSE 9092 8080
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s --retries=3 CMD ["ottla-healthy"]
CMD ["/etc/kafka/docker/run"]
