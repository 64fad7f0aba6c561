// Counts messages, also across restarts, and publishes each new total to counts/total.

import * as verge from "./verge";

export function verge_call(): i32 {
  const stored: ArrayBuffer | null = verge.kvGet("total");
  const total: u64 = (stored ? u64.parse(String.UTF8.decode(stored)) : 0) + 1;
  const text: ArrayBuffer = String.UTF8.encode(total.toString());
  const status: i32 = verge.kvSet("total", text, 0, true);
  if (status != 0) return status;
  console.log("counted a message");
  return verge.publish("counts/total", text, verge.QOS_1);
}
