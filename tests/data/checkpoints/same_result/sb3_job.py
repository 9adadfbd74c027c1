"""Stable-Baselines3 with its monitor, its CSV logger, and a save of two numbered files."""

import json
import os
from pathlib import Path

import gymnasium
from stable_baselines3 import A2C
from stable_baselines3.common.callbacks import BaseCallback, CheckpointCallback
from stable_baselines3.common.logger import configure
from stable_baselines3.common.monitor import Monitor
from stable_baselines3.common.vec_env import DummyVecEnv, VecNormalize

directory = Path(os.environ["INTERTIE_CHECKPOINT_DIR"])
output = Path(os.environ["INTERTIE_OUTPUT_DIR"])
config = {"n_steps": 32, "seed": 0, "policy_kwargs": {"net_arch": [8]}}
(directory / "config.json").write_text(json.dumps(config))
print("slow start", flush=True)  # With a real simulator, the configuration is alone for a while.


class Report(BaseCallback):
    def _on_rollout_start(self):
        print(f"step {self.model.num_timesteps // 32}:", flush=True)

    def _on_step(self):
        return True


env = DummyVecEnv([lambda: Monitor(gymnasium.make("CartPole-v1"), str(directory))])
done = max((int(path.name.split("_")[2]) for path in directory.glob("rl_model_*.zip")), default=0)
if done:
    env = VecNormalize.load(directory / f"rl_model_vecnormalize_{done}_steps.pkl", env)
    model = A2C.load(directory / f"rl_model_{done}_steps.zip", env)
else:
    model = A2C("MlpPolicy", VecNormalize(env), **config)
model.set_logger(configure(str(directory), ["csv"]))
callbacks = [CheckpointCallback(64, str(directory), save_vecnormalize=True), Report()]
model.learn(16 * 32 - done, callbacks, log_interval=1, reset_num_timesteps=False)
model.save(output / "final")
(output / "weights.txt").write_text(str(model.policy.parameters_to_vector().tolist()))
