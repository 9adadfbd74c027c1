"""Client for the federation's reports, and writers for CSV and Parquet.

See docs/billing/reports.md.
"""

import csv
import io
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing
from typing import Any, BinaryIO, Literal

from intertie.api.metering.v1 import report_service_pb2 as pb
from intertie.api.metering.v1.report_service_pb2_grpc import ReportServiceStub
from intertie.billing.reports.table import BYTE_ORDER_MARK, CellType, Page, Row, spreadsheet_row
from intertie.errors import invalid
from intertie.sdk.calls.client import ServiceClient

ReportKind = Literal["usage", "focus", "settlement", "payback", "reconcile"]
_ROW_GROUP = 20_000
_CHUNK_CHARS = 1 << 20


class ReportClient(ServiceClient):
    """Reads reports. What they cover depends on the caller's role."""

    async def read(
        self, kind: ReportKind, **query: str | Sequence[str]
    ) -> AsyncGenerator[Page, None]:
        """Yield the pages of a report. There is at least one, even if the report has no rows.

        Args:
            kind: The report.
            query: Fields of `ReadReportRequest`, such as `group_by="label:team,model"` and
                `where=["region=eu"]`.
        """
        fields: dict[str, Any] = query
        request = pb.ReadReportRequest(kind=f"REPORT_KIND_{kind.upper()}", **fields)
        stream = self.connection.stream(ReportServiceStub, "ReadReport", request)
        async with aclosing(stream) as responses:
            async for response in responses:
                columns = {column.name: CellType(column.type) for column in response.columns}
                yield Page(columns, [list(row.cells) for row in response.rows], response.notice)

    async def invoice_usage(self, number: str) -> list[dict[str, str]]:
        """Return an invoice's usage by project, region, device model and reason of a credit."""
        pages = self.read("usage", invoice=number, group_by="project,region,model,reason")
        return [
            dict(zip(page.columns, row, strict=True)) async for page in pages for row in page.rows
        ]


async def to_csv(pages: AsyncIterator[Page]) -> AsyncIterator[str]:
    """Yield CSV text (RFC 4180, with Unix line ends), starting with a header."""
    is_first = True
    async for page in pages:
        text = io.StringIO()
        writer = csv.writer(text, lineterminator="\n")
        if is_first:
            writer.writerow(page.columns)
        writer.writerows(spreadsheet_row(page.columns, row) for row in page.rows)
        is_first = False
        yield text.getvalue()


async def for_spreadsheet(texts: AsyncIterator[str]) -> AsyncIterator[str]:
    """Start CSV text with a byte order mark, unless all of it is ASCII and so needs none."""
    with tempfile.SpooledTemporaryFile(_CHUNK_CHARS, "w+", encoding="utf-8", newline="") as start:
        async for text in texts:
            start.write(text)
            if not text.isascii():
                yield BYTE_ORDER_MARK
                break
        start.seek(0)
        while text := start.read(_CHUNK_CHARS):
            yield text
    async for text in texts:
        yield text


async def write_parquet(pages: AsyncIterator[Page], file: BinaryIO) -> None:
    """Write a report as Parquet, one row group at a time. Decimals are decimal128(38, 18)."""
    try:
        import pyarrow as pa  # optional, and slow to import
        from pyarrow import parquet
    except ImportError:
        raise invalid("--out", "Parquet needs pyarrow", remedy="pip install pyarrow") from None
    types = {
        CellType.TEXT: pa.string(),
        CellType.INTEGER: pa.int64(),
        CellType.DECIMAL: pa.decimal128(38, 18),
        CellType.TIME: pa.timestamp("ms", "UTC"),
    }
    first = await anext(pages)
    schema = pa.schema([(name, types[type_]) for name, type_ in first.columns.items()])

    def table(rows: list[Row]) -> pa.Table:
        cells = [[row[at] or None for row in rows] for at in range(len(schema))]
        return pa.table([pa.array(each, pa.string()) for each in cells], schema.names).cast(schema)

    with parquet.ParquetWriter(file, schema, compression="zstd") as writer:
        rows = list(first.rows)
        async for page in pages:
            if len(rows) >= _ROW_GROUP:
                writer.write_table(table(rows))
                rows = []
            rows += page.rows
        writer.write_table(table(rows))
