# An init service waits with cub, creates a topic, and fills it with the console producer.
services:
  kafka:
    image: ottla:8.0.0
    environment:
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
  seed:
    image: ottla:8.0.0
    depends_on: [kafka]
    command:
      - sh
      - -ec
      - |
        cub kafka-ready -b kafka:9092 1 45
        kafka-topics --bootstrap-server kafka:9092 --create --topic notes --partitions 4
        echo first | kafka-console-producer --bootstrap-server kafka:9092 --topic notes
  check:
    image: ottla:8.0.0
    profiles: [check]
    command: [sh, -ec, "ottla consume notes --until end -b kafka:9092 | grep -x first"]
