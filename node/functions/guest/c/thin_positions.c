// Forwards a CAM only if its vehicle has moved far enough, or enough time has passed, since the
// last one that was forwarded.
//
//     verge fn deploy thin_positions.wasm --on 'etsi/cam/#' --publish 'thinned/#'
//
// --config is `METRES SECONDS` or `METRES SECONDS SINK`, in whole numbers. The default is `50 30`.
// Without a sink the CAM is published unchanged to thinned/<its topic>, at QoS 0.
// A sink gets {"station_id":7,"time":1767225600000,"lat":48.1000000,"lon":11.5000000}.

#include "verge.h"

#define PREFIX "thinned/"
#define TOPIC_BYTES_MAX 1024
// The node decodes no larger payload.
#define PAYLOAD_BYTES_MAX 65536

struct config {
    char text[256];
    uint32_t metres, secs;
    const char *sink; // within `text`
    uint32_t sink_len;
};

static bool read_config(struct config *config);
static uint64_t hash_of(int32_t field);
static int32_t publish_cam(void);
static int32_t write_row(const struct config *config, const struct verge_v2x *cam);

int32_t verge_call(void) {
    struct config config;
    if (!read_config(&config)) {
        VERGE_LOG("the config must be `METRES SECONDS [SINK]`, with at least 1 second");
        return 1;
    }
    struct verge_v2x cam;
    if (!verge_cam(&cam)) return 0;
    // A client chooses its station id, but not its principal.
    uint64_t station[] = {hash_of(VERGE_PRINCIPAL) * 31 + hash_of(VERGE_REALM), (uint32_t)cam.station_id};
    struct verge_position last, position = {cam.lat, cam.lon};

    // The entry expires when the next position is due.
    bool recent = verge_kv_get(&station, sizeof station, &last, sizeof last) == sizeof last;
    if (recent && verge_distance_m(last, position) < config.metres) return 0;

    if ((config.sink_len ? write_row(&config, &cam) : publish_cam()) != 0) {
        VERGE_LOG("the output was refused: see --publish and --sink");
        return 1;
    }
    // If the state is full, this vehicle's next position is forwarded too.
    verge_kv_set(&station, sizeof station, &position, sizeof position, config.secs);
    return 0;
}

static bool read_config(struct config *config) {
    uint32_t len = (uint32_t)verge_get(VERGE_CONFIG, config->text, sizeof config->text);
    if (len == 0) {
        *config = (struct config){.metres = 50, .secs = 30};
        return true;
    }
    if (len > sizeof config->text) return false;
    const char *at = config->text, *end = at + len;
    if (!verge_parse_number(&at, end, &config->metres)) return false;
    if (!verge_parse_number(&at, end, &config->secs)) return false;
    config->sink = at;
    config->sink_len = (uint32_t)(end - at);
    return config->secs > 0 && (at == end || at[-1] == ' ');
}

// FNV-1a
static uint64_t hash_of(int32_t field) {
    char text[TOPIC_BYTES_MAX];
    int32_t len = verge_get(field, text, sizeof text);
    uint64_t hash = 0xcbf29ce484222325;
    for (int32_t at = 0; at < len && at < TOPIC_BYTES_MAX; at++) {
        hash = (hash ^ (uint8_t)text[at]) * 0x100000001b3;
    }
    return hash;
}

static int32_t publish_cam(void) {
    static char topic[sizeof PREFIX + TOPIC_BYTES_MAX] = PREFIX;
    static uint8_t payload[PAYLOAD_BYTES_MAX];
    uint32_t prefix_len = sizeof PREFIX - 1;
    uint32_t topic_len = (uint32_t)verge_get(VERGE_TOPIC, topic + prefix_len, TOPIC_BYTES_MAX);
    uint32_t payload_len = (uint32_t)verge_get(VERGE_PAYLOAD, payload, sizeof payload);
    if (topic_len > TOPIC_BYTES_MAX || payload_len > sizeof payload) return VERGE_INVALID;
    return verge_publish(topic, prefix_len + topic_len, payload, payload_len, VERGE_QOS_0);
}

// Appends `label` and `value` with that many decimals. Returns the new end.
static char *put(char *at, const char *label, double value, uint32_t decimals) {
    while (*label) *at++ = *label++;
    if (value < 0) *at++ = '-';
    for (uint32_t i = 0; i < decimals; i++) value *= 10;
    uint64_t rest = (uint64_t)(__builtin_fabs(value) + 0.5);
    char digits[20];
    uint32_t count = 0;
    for (; rest > 0 || count <= decimals; rest /= 10) digits[count++] = (char)('0' + rest % 10);
    while (count > 0) {
        if (count == decimals) *at++ = '.';
        *at++ = digits[--count];
    }
    return at;
}

static int32_t write_row(const struct config *config, const struct verge_v2x *cam) {
    char row[160];
    char *at = put(row, "{\"station_id\":", cam->station_id, 0);
    if (!__builtin_isnan(cam->time)) at = put(at, ",\"time\":", cam->time, 0);
    at = put(at, ",\"lat\":", cam->lat, 7);
    at = put(at, ",\"lon\":", cam->lon, 7);
    *at++ = '}';
    return verge_sink(config->sink, config->sink_len, row, (uint32_t)(at - row));
}
