# Confluent's and Bitnami's images store their data in these volumes without being told to.
services:
  confluent:
    image: ottla:8.0.0
    volumes: ["first:/var/lib/kafka/data"]
    environment:
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://confluent:9092
  bitnami:
    image: ottla:8.0.0
    volumes: ["second:/bitnami"]
    environment:
      KAFKA_CFG_LISTENERS: PLAINTEXT://:9092
      KAFKA_CFG_ADVERTISED_LISTENERS: PLAINTEXT://bitnami:9092
  write:
    image: ottla:8.0.0
    profiles: [check]
    command: [sh, -ec, "for host in confluent bitnami; do echo kept | ottla produce notes -b $$host:9092; done"]
  read:
    image: ottla:8.0.0
    profiles: [check]
    command: [sh, -ec, "for host in confluent bitnami; do ottla consume notes --until end -b $$host:9092 | grep -x kept; done"]
volumes:
  first:
  second:
