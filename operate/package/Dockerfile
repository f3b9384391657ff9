# An image around the binary that scripts/package leaves. It needs no privilege. Under a seccomp profile
# that forbids io_uring, as Docker's default does, it runs on epoll.
#
#   docker build --tag ringbolt:0.4.0 --file operate/package/Dockerfile target/package/root/usr/bin
#   docker run -p 127.0.0.1:9092:9092 -v ringbolt:/var/lib/ringbolt ringbolt:0.4.0 --advertise 127.0.0.1:9092
#
# The base needs a glibc as new as that of the machine that built the binary.
ARG BASE=debian:stable-slim
FROM $BASE
# The CA roots for a JWKS, which bring OpenSSL, and the Kerberos library. Empty: the base has what is needed.
ARG PACKAGES="ca-certificates libgssapi-krb5-2"
RUN test -z "$PACKAGES" || { apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends $PACKAGES \
    && rm -rf /var/lib/apt/lists/*; }
# A new volume gets the owner of its mount point. Compose files for Kafka's images use the last two.
RUN install -d -o 9092 -g 9092 /var/lib/ringbolt /var/lib/kafka/data /bitnami/kafka
COPY ringbolt /usr/bin/ringbolt
# A file holds the defaults, so that variables or a mounted file can replace them.
RUN printf '%s\n' >/etc/ringbolt.properties \
    log.dirs=/var/lib/ringbolt/data listeners=PLAINTEXT://:9092 admin.listener=0.0.0.0:9644
# Containers cannot see which cores the others have taken.
RUN echo shards.pin=false >>/etc/ringbolt.properties
ENV RINGBOLT_CONFIG=/etc/ringbolt.properties RINGBOLT_KAFKA_VARIABLES=true
USER 9092:9092
VOLUME /var/lib/ringbolt
EXPOSE 9092 9644
ENTRYPOINT ["ringbolt"]
