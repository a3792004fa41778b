"""The rows of SQLModel and SQLAlchemy, which validate nothing and which a commit empties."""

import json
from decimal import Decimal
from typing import Any

import pytest
from pydantic import create_model
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, mapped_column
from sqlmodel import Field, Session, SQLModel, create_engine

from ottla.client.registry import InvalidValue
from ottla.client.registry.pydantic_models.reader import ModelReader
from ottla.client.registry.pydantic_models.writer import ModelWriter


class ParcelFields(SQLModel):
    id: int = Field(primary_key=True)
    price: Decimal = 0


class Parcel(ParcelFields, table=True):
    pass


class Base(MappedAsDataclass, DeclarativeBase):
    metadata = SQLModel.metadata


class Depot(Base):
    __tablename__ = "depot"
    id: Mapped[int] = mapped_column(primary_key=True)


Event = create_model("Event", row=(Any, ...))


@pytest.fixture
def session():
    engine = create_engine("sqlite://")
    SQLModel.metadata.create_all(engine)
    with Session(engine) as session:
        yield session
    engine.dispose()


def test_a_committed_row_is_refused_until_it_is_refreshed(session):
    parcel = Parcel(id=1)
    session.add(parcel)
    assert ModelWriter(Parcel).as_json(parcel) == b'{"id":1,"price":"0"}'
    session.commit()
    for value in (parcel, Event(row=[parcel])):
        with pytest.raises(InvalidValue, match="this Parcel has lost these fields: id, price"):
            ModelWriter(type(value)).as_json(value)
    session.refresh(parcel)
    assert b'"id":1' in ModelWriter(Parcel).as_json(parcel)


def test_a_dataclass_that_cannot_reload_its_fields_is_an_invalid_value(session):
    depot = Depot(id=1)
    session.add(depot)
    session.commit()
    session.close()
    with pytest.raises(InvalidValue, match="not bound to a Session"):
        ModelWriter(Event).as_json(Event(row=depot))


@pytest.mark.parametrize("model", [Parcel, create_model("Load", parcels=(list[Parcel], ...))])
def test_a_table_is_refused_for_reading(model):
    with pytest.raises(ValueError, match=r"Parcel is a SQLModel table.* pass that to Parcel\.model_validate"):
        ModelReader(model)


def test_the_advised_way_gives_a_row_its_types():
    fields = ModelReader(ParcelFields).from_json(None, b'{"id":1,"price":"1.50"}')
    assert Parcel.model_validate(fields).price * 2 == 3


@pytest.mark.parametrize("model", [ParcelFields, Parcel])
def test_a_dict_is_validated_and_written_as_a_row(model):
    writer = ModelWriter(model)
    assert json.loads(writer.as_json({"id": "1", "price": 1.5})) == {"id": 1, "price": "1.5"}
    with pytest.raises(InvalidValue, match=r"price: .*valid decimal"):
        writer.as_json({"id": 1, "price": "free"})
    with pytest.raises(InvalidValue, match=r"has no field .prize"):
        writer.as_json({"id": 1, "prize": 1.5})
