"""PostgreSQL and MySQL as far as their logins with a token go. They ask for it in clear text, note it, and refuse the client."""

import socket
import ssl
import struct

from front import listen, receive_exactly

REFUSAL = b"this server takes no login"


def postgres(tls: ssl.SSLContext, tokens: list[str]) -> int:
    def receive(line: socket.socket) -> bytes:
        return receive_exactly(line, struct.unpack(">i", receive_exactly(line, 4))[0] - 4)

    def talk(plain: socket.socket) -> None:
        receive(plain)
        plain.sendall(b"S")
        with tls.wrap_socket(plain, server_side=True) as line:
            receive(line)
            line.sendall(b"R" + struct.pack(">ii", 8, 3))
            receive_exactly(line, 1)
            tokens.append(receive(line).rstrip(b"\0").decode())
            fields = b"SFATAL\0C28P01\0M" + REFUSAL + b"\0\0"
            line.sendall(b"E" + struct.pack(">i", 4 + len(fields)) + fields)

    return listen(talk)


def mysql(tls: ssl.SSLContext, tokens: list[str]) -> int:
    def receive(line: socket.socket) -> bytes:
        return receive_exactly(line, int.from_bytes(receive_exactly(line, 4)[:3], "little"))

    def send(line: socket.socket, number: int, packet: bytes) -> None:
        line.sendall(len(packet).to_bytes(3, "little") + bytes([number]) + packet)

    def talk(plain: socket.socket) -> None:
        # the capabilities are those of protocol 4.1, with TLS and plugins
        capabilities = struct.pack("<HBHHB", 0xAA0F, 255, 2, 0x003F, 21) + bytes(10)
        send(plain, 0, b"\x0a8.4.0\0" + bytes(4) + b"n" * 8 + b"\0" + capabilities + b"n" * 12 + b"\0mysql_native_password\0")
        receive(plain)
        with tls.wrap_socket(plain, server_side=True) as line:
            receive(line)
            send(line, 3, b"\xfemysql_clear_password\0")
            tokens.append(receive(line).rstrip(b"\0").decode())
            send(line, 5, b"\xff" + struct.pack("<H", 1045) + b"#28000" + REFUSAL)

    return listen(talk)
