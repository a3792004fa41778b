import pytest
from alerts import create_service


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.anyio
async def test_only_large_charges_raise_an_alert(ottla_broker):
    ottla_broker.produce("charges", '{"customer": "ann", "cents": 350}')
    ottla_broker.produce("charges", '{"customer": "bob", "cents": 99000}')
    async with create_service(ottla_broker.address) as service:
        await service.start()
        alerts = await ottla_broker.wait_for_records_async("alerts", 1)
    assert [alert.value for alert in alerts] == [b"bob was charged 99000 cents"]
