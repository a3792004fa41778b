"""The application that the manual's Flask worker imports. Its sessions fail if two threads use one."""

import os
import threading

from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import event

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{os.environ['SHOP_DATABASE']}?timeout=60"
db = SQLAlchemy(app)


class Order(db.Model):
    __tablename__ = "orders"
    id = db.Column(db.Integer, primary_key=True)


@event.listens_for(db.session, "do_orm_execute")
def refuse_a_second_thread(execution):
    """A shared session loses rows only now and then, so the sharing itself must fail."""
    thread = threading.current_thread()
    assert execution.session.info.setdefault("thread", thread) is thread, "handlers share a session"


with app.app_context():
    db.create_all()
