# Files for wurstmeister's image give the broker's address in two variables, and set no listeners.
services:
  kafka:
    image: ottla:8.0.0
    environment:
      KAFKA_ZOOKEEPER_CONNECT: keeper:2181
      KAFKA_ADVERTISED_HOST_NAME: kafka
      KAFKA_ADVERTISED_PORT: 9092
  check:
    image: ottla:8.0.0
    profiles: [check]
    command: [sh, -ec, "ottla cluster -b kafka:9092 --use-bootstrap-address | grep kafka:9092"]
