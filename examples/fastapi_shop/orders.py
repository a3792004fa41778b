from decimal import Decimal

from pydantic import BaseModel, Field


class Order(BaseModel):
    customer: str
    item: str
    price: Decimal = Field(gt=0)
    note: str | None = None
