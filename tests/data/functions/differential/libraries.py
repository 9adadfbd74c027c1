"""Cases with pandas, Arrow and Pillow. The file is a script, a module or a notebook."""

import datetime as dt
import decimal
import io

import numpy as np
import pandas as pd
import pyarrow as pa
from compare import case, main, remote, scenario
from PIL import Image


def sales():
    return pd.DataFrame({"city": ["a", "é", "a", None], "year": [1, 1, 2, 2], "n": [1.5, 2, 3, 4]})


@case
def frame() -> pd.DataFrame:
    result = sales()
    result.attrs["unit"] = "kg"
    return result


@case
def empty_frames():
    return [pd.DataFrame(), sales()[:0], sales()[[]], pd.Series([], dtype=object)]


@case
def aggregates():
    grouped = sales().groupby(["city", "year"], dropna=False).agg(["sum", "max"])
    return [
        grouped,
        grouped.unstack(),
        sales().describe(include="all"),
        sales().city.value_counts(),
    ]


@case
def repeated_labels():
    return pd.DataFrame(np.eye(3, dtype="f4"), index=[0, 0, "a"], columns=[1, 1, (2, 3)])


@case
def nullable_columns():
    dtypes = ("Int8", "Float32", "boolean", "string", "category", "int64[pyarrow]", "complex")
    return pd.DataFrame({dtype: pd.Series([1, None], dtype=dtype) for dtype in dtypes})


@case
def columns_of_objects():
    columns = {"mixed": [[1], {"a": decimal.Decimal(2)}], "text": ["a", None]}
    return pd.DataFrame(columns | {"day": [dt.date.min, pd.NaT]}, dtype=object)


@case
def time_series():
    hours = pd.date_range("2030-10-27", periods=5, freq="h", tz="Europe/Berlin", name="at")
    months = pd.period_range("2030-01", periods=5, freq="M")
    result = pd.DataFrame({"utc": hours.tz_convert("UTC"), "age": hours - hours[0]}, hours)
    return [result, result.age.resample("ME").max(), pd.Series(hours.tz_localize(None), months)]


@case
def bins():
    return [pd.cut(sales().n, 2), pd.cut(sales().n, 2).value_counts(), sales().city.unique()]


@case
def pandas_scalars():
    moment = pd.Timestamp("2030-01-02 03:04:05.000000006")
    others = [pd.Timedelta(1), pd.Period("2030Q1"), pd.Interval(0, 1), pd.NA, pd.NaT]
    return [moment, moment.tz_localize("Asia/Tokyo"), *others]


@scenario
def frame_as_argument_and_writable_result(way):
    result = getattr(remote(lambda rows: rows.dropna().copy()), way)(sales())
    result.loc[0, "n"] = 9
    return result


@case
def generator_of_frames():
    for _, rows in sales().groupby("year"):
        yield rows


@case
def arrow():
    words = pa.array(["a", "b", None]).dictionary_encode()
    table = pa.table({"word": words, "nested": [[{"a": 1}], [], None]})
    return [table, table[1:], table.to_batches()[0], table["word"], words, words[:0]]


@case
def arrow_from_pandas() -> pa.Table:
    return pa.Table.from_pandas(sales())


@case
def images() -> list[Image.Image]:
    gray = Image.linear_gradient("L").resize((9, 3))
    modes = ("1", "L", "LA", "P", "RGB", "RGBA", "CMYK", "I", "I;16", "F")
    return [*map(gray.convert, modes), gray.convert("RGBA").quantize(4)]


@case
def opened_images():
    for name in ("PNG", "JPEG", "GIF", "TIFF"):
        Image.new("RGB", (3, 2), "red").save(file := io.BytesIO(), name, dpi=(72, 72))
        yield Image.open(file)


if __name__ == "__main__":
    main()
