# A second container only idles, so that people can run commands in it.
services:
  kafka:
    image: ottla:8.0.0
    environment:
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
  tools:
    image: ottla:8.0.0
    command: [sleep, infinity]
