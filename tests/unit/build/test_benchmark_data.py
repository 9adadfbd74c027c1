"""The converters of the public data sets, on made-up samples in the formats of the originals."""

import gzip
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from bench.convert import CONVERSIONS, convert
from tests.conftest import SHELL_SETTINGS
from tools.environment import ROOT

POD_HEADER = (
    "cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,qos,pod_phase,"
    "creation_time,deletion_time,scheduled_time\n"
)
NODES = "sn,cpu_milli,memory_mib,gpu,model\nopenb-node-0000,8000,1024,2,T4\n"
PRICES = """
var initialOnDemandPrices = map[string]map[string]float64{}

func init() {
    // east
    initialOnDemandPrices["east"] = map[string]float64{
        "Standard_A1":       0.100000,
        "Standard_NC24s_v3": 10.000000,
        "Standard_NC6s_v3":  3.000000,
    }
    initialOnDemandPrices["north"] = map[string]float64{}
    initialOnDemandPrices["west2"] = map[string]float64{
        "Standard_NC4as_T4_v3": 0.500000,
    }
}
"""
GAVEL = {
    model: {"('A3C', 1)": {"null": alone, "('A3C', 1)": [1.0, 1.0]}}
    for model, alone in (("k80", 3.4), ("p100", 5.7), ("v100", 7.2))
}
SAMPLES = {
    "simulation_throughputs.json": (
        json.dumps(GAVEL),
        "job_type,num_gpus,k80_steps_per_s,p100_steps_per_s,v100_steps_per_s\nA3C,1,3.4,5.7,7.2\n",
    ),
    "philly.csv": (
        (
            "timestamp,duration,num_gpus,gpu_time,cluster\n"
            "2017-10-02 00:00:30,60.0,2,120.0,aaaaaa\n"
            "2017-10-01 23:59:00,5.0,1,5.0,bbbbbb\n"
        ),
        "submit_s,duration_s,num_gpus,vc\n0,5,1,bbbbbb\n90,60,2,aaaaaa\n",
    ),
    "openb_node_list_all_node.csv": (NODES, NODES),
    "openb_pod_list_default.csv": (
        f"name,{POD_HEADER}openb-pod-0007,1000,512,1,250,,BE,Pending,10,20,\n",
        f"pod,{POD_HEADER}0007,1000,512,1,250,,BE,Pending,10,20,\n",
    ),
    "AzureLLMInferenceTrace_conv.csv": (
        (
            "TIMESTAMP,ContextTokens,GeneratedTokens\n"
            "2023-11-16 18:00:59.5000000,10,1\n"
            "2023-11-16 18:01:01.7346000,20,2\n"
        ),
        "t_s,context_tokens,generated_tokens\n0.0,10,1\n2.235,20,2\n",
    ),
    "latency.csv": (
        "Source,East US,West US 2\nEast US,,70\nWest US 2,71,\n",
        "cloud,src,dst,avg_or_p50_ms\nazure,eastus,westus2,70\nazure,westus2,eastus,71\n",
    ),
    "azure_regions.json": (
        '{"uksouth": {"country": "United Kingdom", "flag": "🇬🇧"}}',
        (
            "cloud,region,country_iso2\n"
            "azure,newzealandnorth,NZ\nazure,uksouth,GB\nazure,westcentralus,US\n"
        ),
    ),
    "zz_generated.pricing.go": (
        PRICES,
        (
            "cloud,region,accelerator,on_demand_per_accelerator_h\n"
            "azure,east,V100-16,2.5\nazure,west2,T4,0.5\n"
        ),
    ),
}


@pytest.mark.parametrize("name", CONVERSIONS)
def test_an_original_is_converted(name: str, tmp_path: Path) -> None:
    original, expected = SAMPLES[name]
    (tmp_path / name).write_text(original, encoding="utf-8")
    target, _ = convert(tmp_path / name, tmp_path / "data")
    content = target.read_bytes()
    if target.suffix == ".gz":
        content = gzip.decompress(content)
    assert content.decode() == expected


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("jobs.csv", "", "expected one of philly.csv"),
        ("philly.csv", "<html>\n</html>\n", "the field 'timestamp' is missing"),
        ("latency.csv", "Source,A,B\nA,,1\nB,2\n", "line 3 does not have one value"),
        ("zz_generated.pricing.go", "package pricing", "no records found"),
    ],
)
def test_a_wrong_original_writes_nothing(
    name: str, text: str, problem: str, tmp_path: Path
) -> None:
    (tmp_path / name).write_text(text, encoding="utf-8")
    with pytest.raises(ValueError, match=problem):
        convert(tmp_path / name, tmp_path / "data")
    assert not (tmp_path / "data").exists()


def test_the_script_writes_to_the_directory_of_the_setting(tmp_path: Path) -> None:
    original = tmp_path / "openb_node_list_all_node.csv"
    original.write_text(NODES, encoding="utf-8")
    environment = os.environ | {"INTERTIE_DATA": str(tmp_path)}
    command = [sys.executable, "-m", "bench.convert", str(original)]
    subprocess.run(command, cwd=ROOT, env=environment, check=True)
    assert (tmp_path / "traces" / "alibaba_gpu2023_openb_nodes.csv").read_text() == NODES


def test_the_setting_reaches_the_tests() -> None:
    assert not SHELL_SETTINGS.fullmatch("INTERTIE_DATA")


def test_the_documentation_lists_every_conversion() -> None:
    page = (ROOT / "docs" / "internals" / "benchmark-data.md").read_text(encoding="utf-8")
    for name, conversion in CONVERSIONS.items():
        assert f"| `{name}` | `{conversion.target}` |" in page
