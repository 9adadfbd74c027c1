"""An interrupted task ends with the files that its program would have on one machine."""

import pytest

pytest.register_assert_rewrite(f"{__name__}.comparison")
