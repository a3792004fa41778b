# Three brokers on PostgreSQL and SeaweedFS, for development: docker compose -f contrib/compose.yaml up --build
# Clients use localhost:9092 on the host, and broker-1:19092 in other containers.
# Neither service is replicated and the passwords are public; docs/cluster/README.md describes a production set-up.
name: ottla

x-keys: &keys
  AWS_ACCESS_KEY_ID: ottla
  AWS_SECRET_ACCESS_KEY: development-only

x-settings: &settings
  <<: *keys
  AWS_ENDPOINT_URL: http://seaweedfs:8333
  AWS_REGION: us-east-1
  KAFKA_OTTLA_CLUSTER_DATABASE: postgresql://ottla:development-only@postgres:5432/ottla
  KAFKA_OTTLA_CLUSTER_STORE: s3://ottla/cluster
  KAFKA_LISTENERS: HOST://0.0.0.0:9092,INTERNAL://0.0.0.0:19092
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,INTERNAL:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL

x-broker: &broker
  build:
    context: ..
    dockerfile: contrib/Containerfile
  restart: on-failure
  stop_grace_period: 20s
  depends_on:
    postgres: {condition: service_healthy}
    bucket: {condition: service_completed_successfully}

services:
  postgres:
    image: docker.io/library/postgres:15
    environment:
      POSTGRES_USER: ottla
      POSTGRES_PASSWORD: development-only
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U ottla
      interval: 2s
      retries: 30

  seaweedfs:
    image: docker.io/chrislusf/seaweedfs:4.18
    command: server -s3 -dir=/data -ip=seaweedfs -master.peers=none -master.telemetry=false -master.volumeSizeLimitMB=1024 -volume.max=64
    environment: *keys
    volumes: ["seaweedfs:/data"]

  # Creates the bucket unless it exists, and waits until it accepts writes.
  bucket:
    image: docker.io/curlimages/curl:8.11.1
    depends_on: [seaweedfs]
    environment: *settings
    entrypoint:
      - sh
      - -c
      - |
        put() { curl -sSf -m 30 -X PUT --aws-sigv4 "aws:amz:$$AWS_REGION:s3" -u "$$AWS_ACCESS_KEY_ID:$$AWS_SECRET_ACCESS_KEY" "$$@"; }
        for attempt in $$(seq 60); do
          put "$$AWS_ENDPOINT_URL/ottla"
          put "$$AWS_ENDPOINT_URL/ottla/ready" && exit
          sleep 1
        done
        exit 1

  broker-1:
    <<: *broker
    ports: ["127.0.0.1:9092:9092"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: "1"
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9092,INTERNAL://broker-1:19092

  broker-2:
    <<: *broker
    ports: ["127.0.0.1:9093:9092"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: "2"
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9093,INTERNAL://broker-2:19092

  broker-3:
    <<: *broker
    ports: ["127.0.0.1:9094:9092"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: "3"
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9094,INTERNAL://broker-3:19092

volumes:
  postgres:
  seaweedfs:
