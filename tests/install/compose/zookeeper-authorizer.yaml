# A broker that ran with ZooKeeper names ZooKeeper's authorizer.
services:
  kafka:
    image: ottla:8.0.0
    environment:
      KAFKA_ZOOKEEPER_CONNECT: keeper:2181
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      KAFKA_AUTHORIZER_CLASS_NAME: kafka.security.authorizer.AclAuthorizer
      KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND: "true"
  check:
    image: ottla:8.0.0
    profiles: [check]
    command: [sh, -ec, "echo one | ottla produce notes -b kafka:9092; ottla acls list -b kafka:9092"]
