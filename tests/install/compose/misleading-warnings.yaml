# Variables that are common in real files, and need no action.
services:
  kafka:
    image: ottla:8.0.0
    environment:
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      KAFKA_CFG_ZOOKEEPER_CONNECT: keeper:2181
      KAFKA_CONFLUENT_LICENSE_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_CONFLUENT_SCHEMA_REGISTRY_URL: http://registry:8081
      KAFKA_MAX_REQUEST_SIZE: 2000000
      KAFKA_REST_BOOTSTRAP_SERVERS: kafka:9092
