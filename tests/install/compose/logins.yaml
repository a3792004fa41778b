# Bitnami's variables create the administrator, with whose login an init service adds a user and her ACLs.
x-client: &client
  image: ottla:8.0.0
  profiles: [check]
  environment:
    ADMIN: |
      security.protocol=SASL_PLAINTEXT
      sasl.mechanism=PLAIN
      sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="first";
services:
  kafka:
    image: ottla:8.0.0
    environment:
      KAFKA_CFG_LISTENERS: SASL_PLAINTEXT://:9092
      KAFKA_CFG_ADVERTISED_LISTENERS: SASL_PLAINTEXT://kafka:9092
      KAFKA_CFG_AUTHORIZER_CLASS_NAME: org.apache.kafka.metadata.authorizer.StandardAuthorizer
      KAFKA_CFG_SUPER_USERS: User:admin
      KAFKA_CLIENT_USERS: admin,other
      KAFKA_CLIENT_PASSWORDS: first,second
  secure:
    <<: *client
    command:
      - sh
      - -ec
      - |
        printenv ADMIN > /tmp/admin
        set -- --bootstrap-server kafka:9092 --command-config /tmp/admin
        kafka-configs.sh "$$@" --alter --entity-type users --entity-name mira --add-config 'SCRAM-SHA-256=[password=third]'
        kafka-acls.sh "$$@" --add --allow-principal User:mira --producer --topic wages
  check:
    <<: *client
    command:
      - sh
      - -ec
      - |
        send() { echo 1 | ottla produce wages -b SASL_PLAINTEXT://kafka:9092 -X sasl.mechanism=SCRAM-SHA-256 -X sasl.username=$$1 -X sasl.password=$$2; }
        send mira third
        send other second || echo only mira
