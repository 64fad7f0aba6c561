// Counts messages, also across restarts, and publishes each new total to counts/total.

#include "verge.h"

#define TEXT(literal) literal, sizeof(literal) - 1

int32_t verge_call(void) {
    uint64_t total = 0;
    verge_kv_get(TEXT("total"), &total, sizeof total);
    total++;
    int32_t status = verge_kv_set_durable(TEXT("total"), &total, sizeof total, 0);
    if (status != 0) return status;

    char digits[20];
    uint32_t at = sizeof digits;
    for (; total > 0; total /= 10) digits[--at] = (char)('0' + total % 10);
    VERGE_LOG("counted a message");
    return verge_publish(TEXT("counts/total"), digits + at, sizeof digits - at, VERGE_QOS_1);
}
