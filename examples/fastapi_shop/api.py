from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI
from orders import Order

from ottla.client import Producer
from ottla.client.registry import RegistryClient, RegistrySerializer


def create_app(bootstrap: str = "localhost:9092", registry_url: str = "http://localhost:8081") -> FastAPI:
    serializer = RegistrySerializer(RegistryClient(registry_url), Order)
    producer = Producer(bootstrap, value_serializer=serializer)

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        await serializer.prepare("orders")  # an incompatible model fails here, and not in the first request
        async with producer:
            yield

    app = FastAPI(lifespan=lifespan)

    @app.post("/orders", status_code=202)
    async def place(order: Order) -> dict[str, int]:
        stored = await producer.send("orders", order, key=order.customer)
        return {"offset": stored.offset}

    return app
