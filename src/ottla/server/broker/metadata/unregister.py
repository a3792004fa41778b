"""UnregisterBroker and UnregisterController (KIP-500). Unlike Kafka, Ottla unregisters no running broker."""

from ottla.errors import BrokerIdNotRegistered, ControllerIdNotRegistered, InvalidRequest
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.leaders import replica_removal_records
from ottla.server.broker.metadata.records import UnregisterBrokerRecord, UnregisterControllerRecord


def decide_unregister_broker(view: MetadataView, broker_id: int) -> Decision[None]:
    """Unregister a broker. Raises `BrokerIdNotRegistered`, or `InvalidRequest` for a running one."""
    broker = view.broker(broker_id)
    if broker is None:
        raise BrokerIdNotRegistered(f"Broker ID {broker_id} is not currently registered")
    if broker_id == view.node_id or (view.is_clustered and not broker.is_fenced):
        raise InvalidRequest("A broker cannot be unregistered while it runs.")
    replaced = replica_removal_records(view, broker_id) if view.is_clustered else ()
    return Decision([*replaced, UnregisterBrokerRecord(broker_id=broker_id, broker_epoch=broker.broker_epoch)], None)


def decide_unregister_controller(view: MetadataView, controller_id: int) -> Decision[None]:
    """Unregister a controller. Raises `ControllerIdNotRegistered`, or `InvalidRequest` for this node."""
    if controller_id == view.node_id:
        raise InvalidRequest("A controller cannot be unregistered while it is active.")
    if controller_id not in view.controllers():
        raise ControllerIdNotRegistered(f"Controller {controller_id} is not registered.")
    return Decision([UnregisterControllerRecord(controller_id=controller_id)], None)
