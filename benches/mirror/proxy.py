"""A proxy on loopback that adds latency to each round trip, and counts connections."""

import asyncio
import socket
import threading
from contextlib import suppress


class Proxy:
    """Forwards `self.port` to `target_port`. As on a network, requests that are sent together are delayed together."""

    def __init__(self, target_port: int, latency_seconds: float) -> None:
        self.target_port = target_port
        self.latency_seconds = latency_seconds
        self.connections = 0
        self.peak_connections = 0
        listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = listener.getsockname()[1]
        threading.Thread(target=asyncio.run, args=[self.serve(listener)], daemon=True).start()

    async def serve(self, listener: socket.socket) -> None:
        server = await asyncio.start_server(self.forward, sock=listener)
        await server.serve_forever()

    async def forward(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        to_client.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        from_server, to_server = await asyncio.open_connection("127.0.0.1", self.target_port)
        self.connections += 1
        self.peak_connections = max(self.peak_connections, self.connections)
        responses = asyncio.create_task(copy(from_server, to_client))
        loop = asyncio.get_running_loop()
        with suppress(OSError):
            while request := await from_client.read(1 << 16):
                loop.call_later(self.latency_seconds, to_server.write, request)
        self.connections -= 1
        loop.call_later(self.latency_seconds, to_server.close)
        await responses


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
    writer.close()
