# A file for Bitnami's image writes its JAAS file, and then calls that image's short start commands.
services:
  kafka:
    image: ottla:8.0.0
    environment:
      KAFKA_CFG_LISTENERS: SASL_PLAINTEXT://:9092
      KAFKA_CFG_ADVERTISED_LISTENERS: SASL_PLAINTEXT://kafka:9092
      KAFKA_CFG_SASL_ENABLED_MECHANISMS: PLAIN
      KAFKA_OPTS: -Djava.security.auth.login.config=/opt/bitnami/kafka/config/logins.conf
      LOGINS: KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required user_mira="example"; };
    entrypoint: [bash, -c, 'printenv LOGINS > /opt/bitnami/kafka/config/logins.conf; exec /entrypoint.sh /run.sh']
  check:
    image: ottla:8.0.0
    profiles: [check]
    environment:
      CLIENT: |
        security.protocol=SASL_PLAINTEXT
        sasl.mechanism=PLAIN
        sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="mira" password="example";
    command: [sh, -ec, "printenv CLIENT > /tmp/client; kafka-topics --bootstrap-server kafka:9092 --command-config /tmp/client --list"]
