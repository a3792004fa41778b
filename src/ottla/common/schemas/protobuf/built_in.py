"""The files that a schema may import without a reference."""

from functools import cache
from importlib.resources import files
from typing import Final

from ottla.common.schemas.protobuf.outline import Outline, outline

_CONFLUENT: Final = {
    "confluent/meta.proto": """
        syntax = "proto3";
        package confluent;
        import "google/protobuf/descriptor.proto";
        message Meta {
            string doc = 1; map<string, string> params = 2; repeated string tags = 3; repeated Rule rules = 4;
        }
        message Rule { string name = 1; string doc = 2; string expr = 3; string sql = 4; }
        extend google.protobuf.FileOptions { Meta file_meta = 1088; }
        extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
        extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
        extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
        extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }
    """,
    "confluent/type/decimal.proto": """
        syntax = "proto3";
        package confluent.type;
        message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }
    """,
    "confluent/type/variant.proto": """
        syntax = "proto3";
        package confluent.type;
        message Variant { bytes metadata = 1; bytes value = 2; }
    """,
    "confluent/types/decimal.proto": """
        syntax = "proto3";
        import public "confluent/type/decimal.proto";
    """,
}


@cache
def built_in_texts() -> dict[str, str]:
    """Return the text of each file by its import name. Google's come from the installed libraries."""
    directories = {
        "google/protobuf": files("grpc_tools") / "_proto" / "google" / "protobuf",
        "google/type": files("google.type"),
    }
    return _CONFLUENT | {
        f"{prefix}/{file.name}": file.read_text(encoding="utf-8")
        for prefix, directory in directories.items()
        for file in directory.iterdir()
        if file.name.endswith(".proto")
    }


@cache
def built_in_outline(name: str) -> Outline:
    """Return the outline of one of `built_in_texts`."""
    return outline(built_in_texts()[name])
