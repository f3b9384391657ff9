"""Puts confluent-kafka's serializers on the path when it is imported, and compiles .proto files for them."""

import subprocess
import sys
from pathlib import Path

HOME = subprocess.check_output([Path(__file__).parents[1] / "clients/install", "--where", "serializers"], text=True).strip()
sys.path[1:1] = map(str, Path(HOME).glob("venv/lib/*/site-packages"))

import grpc_tools.protoc  # noqa: E402


def compile_protos(home: Path, files: dict[str, str]) -> Path:
    """Makes the files' modules importable, and returns the path of their FileDescriptorSet."""
    for name, text in files.items():
        (home / name).parent.mkdir(exist_ok=True)
        (home / name).write_text(text)
    known, descriptors = Path(grpc_tools.protoc.__file__).with_name("_proto"), home / "descriptors"
    outputs = [f"--python_out={home}", f"--descriptor_set_out={descriptors}", "--include_imports"]
    assert grpc_tools.protoc.main(["protoc", f"-I{home}", f"-I{known}", *outputs, *files]) == 0
    sys.path.append(str(home))
    return descriptors
