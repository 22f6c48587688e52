"""A shop whose worker charges each order. See docs/getting-started/sweep-your-application.md."""

import os
import sys
import time

import httpx
from celery import Celery
from fastapi import FastAPI
from sqlalchemy import create_engine, select
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

url = os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:")
engine = create_engine(url, pool_pre_ping=True)
api = FastAPI()
tasks = Celery("shop", broker=os.environ["REDIS_URL"])


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    created: Mapped[float] = mapped_column(default=time.time)
    paid: Mapped[bool] = mapped_column(default=False)


@api.put("/orders/{order_id}")
def place_order(order_id: int):
    with Session(engine) as session, session.begin():
        session.execute(insert(Order).values(id=order_id).on_conflict_do_nothing())
    charge.delay(order_id)


@tasks.task(name="charge", autoretry_for=(Exception,))
def charge(order_id):
    with Session(engine) as session, session.begin():
        order = session.get(Order, order_id, with_for_update=True)
        if not order.paid:
            payment = {"order": order_id}
            httpx.post(f"{os.environ['BANK_URL']}/charges", json=payment).raise_for_status()
            order.paid = True


def reconcile():
    """Queue the task again for orders that are overdue, because a queue can lose a task."""
    while True:
        time.sleep(60)
        overdue = select(Order.id).where(~Order.paid, Order.created < time.time() - 300)
        try:
            with Session(engine) as session:
                for order_id in session.scalars(overdue).all():
                    charge.delay(order_id)
        except OperationalError as error:
            print(error, file=sys.stderr)


if __name__ == "__main__":
    Base.metadata.create_all(engine) if sys.argv[1] == "migrate" else reconcile()
