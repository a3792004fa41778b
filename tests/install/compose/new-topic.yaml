# With ZooKeeper, the first Metadata response does not call a new topic unknown, and some clients rely on that.
services:
  kafka:
    image: ottla:8.0.0
    environment:
      KAFKA_ZOOKEEPER_CONNECT: keeper:2181
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
  check:
    image: ottla:8.0.0
    profiles: [check]
    command:
      - python
      - -c
      - |
        import socket, struct
        name = b"fresh"
        request = struct.pack(">hhihih", 3, 4, 1, 0, 1, len(name)) + name + b"\x01"  # Metadata v4, creation allowed
        with socket.create_connection(("kafka", 9092), 10) as link:
            link.sendall(struct.pack(">i", len(request)) + request)
            stream = link.makefile("rb")
            response = stream.read(int.from_bytes(stream.read(4)))
        error = int.from_bytes(response[response.index(name) - 4 :][:2])
        print("error", error)
        raise SystemExit(error == 3)
