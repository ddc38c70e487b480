# The public API as a buf module. `make check` lints it.
# Names that were released before the lint have `buf:lint:ignore` comments, because `hearth.v1` only gains fields and
# methods. Do not add such comments.
version: v2
modules:
  - path: proto
    excludes:
      - proto/hearth/internal
lint:
  use:
    - STANDARD
    - COMMENTS
breaking:
  use:
    - WIRE_JSON
