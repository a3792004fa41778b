"""A program that accepts mail over TLS on 127.0.0.1:465, from any login, and prints it. Arguments: CHAIN KEY."""

import socket
import ssl
import sys
from contextlib import suppress

REPLIES = {"EHLO": "250-localhost\r\n250 AUTH PLAIN", "AUTH": "235 ok", "DATA": "354 go on", "QUIT": "221 bye"}


def converse(stream):
    def reply(text):
        stream.write(f"{text}\r\n".encode())
        stream.flush()

    reply("220 localhost")
    for command in stream:
        verb = command[:4].decode().upper()
        if verb in ("EHLO", "HELO") and command.split()[1:] == [b"localhost"]:  # as strict servers do
            reply("504 need a full host name")
            continue
        reply(REPLIES.get(verb, "250 ok"))
        if verb == "DATA":
            while (line := stream.readline()) not in (b".\r\n", b""):
                print(line.decode().rstrip(), flush=True)
            reply("250 ok")


def main(chain, key):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(chain, key)
    with context.wrap_socket(socket.create_server(("127.0.0.1", 465)), server_side=True) as server:
        while True:
            with suppress(OSError), server.accept()[0] as connection, connection.makefile("rwb") as stream:
                converse(stream)


if __name__ == "__main__":
    main(*sys.argv[1:])
