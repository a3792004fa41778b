"""InitializeShareGroupState: begin a share partition's stored state (KIP-932; API key 83)."""

from ottla.common.protocol.schema import Message, Struct, array, int16, int32, int64, string, uuid


class PartitionData(Struct):
    partition: int = int32()
    state_epoch: int = int32()
    start_offset: int = int64()


class InitializeStateData(Struct):
    topic_id: bytes = uuid()
    partitions: list[PartitionData] = array(PartitionData)


class InitializeShareGroupStateRequest(Message, key=83, versions="0", flexible="0+"):
    """Partitions with the offset to start from, sent between brokers."""

    group_id: str = string()
    topics: list[InitializeStateData] = array(InitializeStateData)


class PartitionResult(Struct):
    partition: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)


class InitializeStateResult(Struct):
    topic_id: bytes = uuid()
    partitions: list[PartitionResult] = array(PartitionResult)


class InitializeShareGroupStateResponse(Message, key=83, versions="0", flexible="0+"):
    """The result for each partition."""

    results: list[InitializeStateResult] = array(InitializeStateResult)
