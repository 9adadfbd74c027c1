# Protobuf lint and breaking-change rules (docs/reference/protocol.md). Run `make lint PART=protocol-lint`.
version: v2
modules:
  - path: proto
lint:
  use:
    - STANDARD
    - COMMENTS
  except:
    - RPC_RESPONSE_STANDARD_NAME # Get, Create, Update and Cancel return the resource (AIP-131 to 136)
    - RPC_REQUEST_RESPONSE_UNIQUE # for the same reason
  ignore:
    - proto/google
  ignore_only:
    ENUM_ZERO_VALUE_SUFFIX:
      - proto/intertie/api/etcd # etcd defines these enums, and their zero values have a meaning
    RPC_REQUEST_STANDARD_NAME:
      - proto/intertie/api/federation/v1/debug_service_internal.proto # links are relayed as debug sessions
  disallow_comment_ignores: true
breaking:
  use:
    - FILE
  ignore:
    - proto/google
