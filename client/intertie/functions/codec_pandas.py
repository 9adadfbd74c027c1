"""Split pandas objects into values that `codec` knows, and join them from untrusted parts.

Columns travel as numpy arrays. Arrow would need pyarrow at both ends, and changes columns of Python
objects, labels that are not strings, and the frequency of an index.
"""

from datetime import tzinfo
from importlib import import_module
from itertools import accumulate
from typing import Any

_MASKED = ("IntegerArray", "FloatingArray", "BooleanArray")


def types(pd: Any) -> tuple[type, ...]:
    """Return the classes that `split` accepts."""
    scalars = (pd.Timestamp, pd.Timedelta, pd.Period, pd.Interval, type(pd.NA), type(pd.NaT))
    return (pd.DataFrame, pd.Series, pd.Index, pd.api.extensions.ExtensionArray, *scalars)


def split(pd: Any, value: Any) -> tuple[object, ...]:
    """Return the kind of a value and its parts. Raises TypeError."""
    if type(value) is pd.DataFrame:
        columns = [_values(pd, column) for _, column in value.items()]
        return ("frame", columns, value.columns, value.index, value.attrs)
    if type(value) is pd.Series:
        return ("series", _values(pd, value), value.name, value.index, value.attrs)
    if isinstance(value, pd.DataFrame | pd.Series):
        raise TypeError(f"the subclass {type(value).__name__} is not supported")
    if isinstance(value, pd.RangeIndex):
        return ("range", range(value.start, value.stop, value.step), value.name)
    if isinstance(value, pd.MultiIndex):
        levels = [_values(pd, level) for level in value.levels]
        return ("levels", levels, list(value.codes), list(value.names))
    if isinstance(value, pd.Index):
        return ("index", _values(pd, value), value.name, _frequency(pd, value))
    if isinstance(value, pd.api.extensions.ExtensionArray):
        return _split_array(pd, value)
    if value is pd.NA or value is pd.NaT:
        return ("missing", value is pd.NA)
    return ("scalar", pd.array([value]))


def _values(pd: Any, column: Any) -> object:
    is_extension = isinstance(column.dtype, pd.api.extensions.ExtensionDtype)
    return column.array if is_extension else column.to_numpy()


def _frequency(pd: Any, index: Any) -> str:
    """Return the name of an index's frequency. One with custom holidays, for example, has none."""
    if not isinstance(index, pd.DatetimeIndex | pd.TimedeltaIndex) or index.freq is None:
        return ""
    try:
        return (
            index.freqstr if pd.tseries.frequencies.to_offset(index.freqstr) == index.freq else ""
        )
    except ValueError:
        return ""


def _split_array(pd: Any, array: Any) -> tuple[object, ...]:
    dtype = array.dtype
    if isinstance(dtype, pd.StringDtype):  # As one text, the rows do not count as items.
        texts = array.to_numpy(object, na_value="")
        lengths = import_module("numpy").fromiter(map(len, texts), "u4")
        return ("strings", "".join(texts), lengths, array.isna(), dtype.na_value is pd.NA)
    if isinstance(dtype, pd.ArrowDtype):
        return ("arrow", array.__arrow_array__())
    if isinstance(dtype, pd.CategoricalDtype):
        return ("categories", array.codes, _values(pd, array.categories), bool(array.ordered))
    if isinstance(dtype, pd.DatetimeTZDtype):
        return ("zoned", array.tz_convert(None).to_numpy(), array.tz)
    if isinstance(dtype, pd.PeriodDtype):
        return ("periods", array.asi8, dtype.name)
    if isinstance(dtype, pd.IntervalDtype):
        return ("intervals", _values(pd, array.left), _values(pd, array.right), array.closed)
    if (name := type(array).__name__) in _MASKED:
        return ("masked", name, array.to_numpy(dtype.numpy_dtype, na_value=0), array.isna())
    if name in ("DatetimeArray", "TimedeltaArray", "NumpyExtensionArray"):
        return ("plain", array.to_numpy())
    raise TypeError(f"a pandas column of {dtype} is not supported")


def join(pd: Any, parts: list[Any]) -> object:
    """Build the value that `split` described."""
    match parts:
        case ["frame", list(columns), pd.Index() as labels, pd.Index() as index, dict(attrs)]:
            if any(len(column) != len(index) for column in columns):
                raise ValueError("a column has the wrong length")
            series = {i: pd.Series(_array(pd, c), dtype=c.dtype) for i, c in enumerate(columns)}
            value = pd.DataFrame(series, index=pd.RangeIndex(len(index)))
            value.columns = labels
        case ["series", values, name, pd.Index() as index, dict(attrs)]:
            value = pd.Series(_array(pd, values), dtype=values.dtype, name=name)
        case ["range", range() as positions, name]:
            return pd.RangeIndex(positions, name=name)
        case ["levels", list(levels), list(codes), list(names)]:
            indexes = [_index(pd, level) for level in levels]
            # This checks the codes, but it also rewrites those of missing labels.
            pd.MultiIndex(indexes, [_array(pd, each) for each in codes])
            return pd.MultiIndex(indexes, codes, names=names, verify_integrity=False)
        case ["index", values, name, str(frequency)]:
            index = _index(pd, values).rename(name)
            return type(index)(index, freq=frequency) if frequency else index
        case ["missing", bool(is_na)]:
            return pd.NA if is_na else pd.NaT
        case ["scalar", values]:
            return _array(pd, values)[0]
        case _:
            return _join_array(pd, parts)
    value.index = index
    value.attrs = attrs
    return value


def _join_array(pd: Any, parts: list[Any]) -> object:
    match parts:
        case ["strings", str(text), lengths, missing, bool(uses_na)]:
            if _array(pd, lengths).dtype != "u4":  # Negative lengths would repeat the text.
                raise ValueError("strings have wrong lengths")
            sizes = lengths.tolist()
            rows = zip(accumulate(sizes), sizes, _array(pd, missing).tolist(), strict=True)
            texts = [None if is_missing else text[end - n : end] for end, n, is_missing in rows]
            # Before pandas 3, "str" gives a column of objects.
            return _values(pd, pd.Series(texts, dtype="string" if uses_na else "str"))
        case ["arrow", values]:
            return pd.arrays.ArrowExtensionArray(values)
        case ["categories", codes, categories, bool(ordered)]:
            return pd.Categorical.from_codes(_array(pd, codes), _index(pd, categories), ordered)
        case ["zoned", values, zone] if isinstance(zone, tzinfo):  # A string could name a file.
            return pd.DatetimeIndex(_array(pd, values), tz="UTC").tz_convert(zone).array
        case ["periods", ordinals, str(dtype)]:
            return pd.arrays.PeriodArray(_array(pd, ordinals), dtype=pd.PeriodDtype(dtype))
        case ["intervals", left, right, str(closed)]:
            return pd.arrays.IntervalArray.from_arrays(_array(pd, left), _array(pd, right), closed)
        case ["masked", str(name), values, missing] if name in _MASKED:
            return getattr(pd.arrays, name)(_array(pd, values), _array(pd, missing))
        case ["plain", values]:
            return pd.array(_array(pd, values), dtype=values.dtype)
    raise ValueError("a pandas object has an unknown kind or wrong parts")


def _array(pd: Any, values: Any) -> Any:
    """Accept only a column. pandas would expand a range, and repeat a scalar."""
    classes = (import_module("numpy").ndarray, pd.api.extensions.ExtensionArray)
    if not isinstance(values, classes) or values.ndim != 1:
        raise ValueError("a column is not an array")
    return values


def _index(pd: Any, values: Any) -> Any:
    return pd.Index(_array(pd, values), dtype=values.dtype, tupleize_cols=False)
