// Answers questions with Kafka's own classes: one line of JSON in, one line out. messages.py asks them.
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.config.ConfigDef.ConfigKey;
import org.apache.kafka.common.message.ApiMessageType.ListenerType;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.server.config.*;
import org.apache.kafka.server.metrics.ClientMetricsConfigs;
import org.apache.kafka.storage.internals.log.LogConfig;

final HexFormat HEX = HexFormat.of();

void main() throws Exception {
    var mapper = new ObjectMapper();
    var in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    var out = new PrintStream(System.out, true, StandardCharsets.UTF_8);
    System.setOut(System.err); // Kafka's log
    for (String line; (line = in.readLine()) != null; ) {
        JsonNode question = mapper.readTree(line);
        out.println(mapper.writeValueAsString(switch (question.get("ask").asText()) {
            case "apis" -> apis();
            case "errors" -> errors();
            case "configs" -> configs();
            case "read" -> read(question);
            case "write" -> write(question);
            case "header" -> header(question);
            default -> throw new IllegalArgumentException(line);
        }));
    }
}

Object apis() {
    var apis = new TreeMap<Short, Object>();
    for (ApiKeys api : ApiKeys.brokerApis()) {
        var announced = new ArrayList<String>();
        for (ListenerType listener : ListenerType.values())
            if (api.inScope(listener))
                api.toApiVersionForApiResponse(false, listener).ifPresent(range -> announced.add(
                    lower(listener) + ":" + range.minVersion() + "-" + range.maxVersion()));
        apis.put(api.id, List.of(String.join(",", announced), api.clusterAction, api.forwardable));
    }
    return apis;
}

Object errors() {
    var rows = new ArrayList<Object>();
    for (Errors error : Errors.values()) {
        Class<?> type = error.exception() == null ? null : error.exception().getClass();
        rows.add(List.of(error.code(), error.name(), error.exception() instanceof RetriableException,
            type == null ? "" : type.getSimpleName(), type == null ? "" : type.getSuperclass().getSimpleName()));
    }
    return rows;
}

Object configs() throws Exception {
    var sets = new TreeMap<String, Set<?>>();
    for (Field field : DynamicBrokerConfig.class.getDeclaredFields())
        if (field.trySetAccessible() && field.getType() == Set.class)
            sets.put(field.getName(), new TreeSet<>((Set<?>) field.get(null)));

    var dynamicOnly = new HashMap<>(DynamicConfig.Broker.configKeys());
    dynamicOnly.keySet().removeAll(AbstractKafkaConfig.CONFIG_DEF.names());
    var tables = Map.of(
        "broker", table(AbstractKafkaConfig.CONFIG_DEF.configKeys()),
        "brokerDynamicOnly", table(dynamicOnly),
        "topic", table(LogConfig.configKeys()),
        "group", table(GroupConfig.CONFIG_DEF.configKeys()),
        "clientMetrics", table(ClientMetricsConfigs.configDef().configKeys()),
        "quotaUserAndClient", table(QuotaConfig.userAndClientQuotaConfigs().configKeys()),
        "quotaIp", table(QuotaConfig.ipConfigs().configKeys()));

    var modes = DynamicBrokerConfig.dynamicConfigUpdateModes();
    for (String scope : List.of("broker", "brokerDynamicOnly"))
        tables.get(scope).forEach((name, row) -> {
            row.put("updateMode", modes.getOrDefault(name, "read-only"));
            var synonyms = DynamicBrokerConfig.brokerConfigSynonyms(name, false);
            if (synonyms.size() > 1) row.put("synonyms", synonyms);
        });
    var inheritors = new HashMap<String, Set<String>>();
    ServerTopicConfigSynonyms.ALL_TOPIC_CONFIG_SYNONYMS.forEach((name, synonyms) -> {
        var rows = new ArrayList<Object>();
        for (ConfigSynonym synonym : synonyms) {
            long factor = Long.parseLong(synonym.converter().apply("1"));
            rows.add(factor == 1 ? Map.of("name", synonym.name())
                : Map.of("name", synonym.name(), "timesToTopicUnit", factor));
            inheritors.computeIfAbsent(synonym.name(), any -> new TreeSet<>()).add(name);
        }
        tables.get("topic").get(name).putAll(Map.of("brokerSynonyms", rows, "serverDefault", synonyms.getFirst().name()));
    });
    inheritors.forEach((name, topicConfigs) -> tables.get("broker").get(name).put("topicConfigs", topicConfigs));
    tables.get("group").forEach((name, row) ->
        GroupConfig.brokerSynonym(name).ifPresent(synonym -> row.put("brokerSynonym", synonym)));

    var configs = new TreeMap<String, Object>(Map.of("dynamicSets", sets));
    tables.forEach((scope, rows) -> configs.put(scope, rows.values()));
    return configs;
}

Map<String, Map<String, Object>> table(Map<String, ConfigKey> keys) {
    var rows = new TreeMap<String, Map<String, Object>>();
    keys.forEach((name, key) -> {
        var row = new TreeMap<String, Object>(Map.of("name", name, "type", lower(key.type), "importance", lower(key.importance)));
        if (key.hasDefault()) {
            row.put("default", key.defaultValue);
            row.put("defaultString", ConfigDef.convertToString(key.defaultValue, key.type));
        } else row.put("required", true);
        if (key.validator != null) row.put("validator", key.validator.toString());
        if (key.internalConfig) row.put("internal", true);
        if (key.type.isSensitive()) row.put("sensitive", true);
        rows.put(name, row);
    });
    return rows;
}

/** The verdict of a message class on bytes, with what it read and whether it writes the same bytes again. */
Object read(JsonNode question) throws Exception {
    short version = (short) question.get("v").asInt();
    var message = (Message) Class.forName(question.get("class").asText()).getConstructor().newInstance();
    var buffer = ByteBuffer.wrap(HEX.parseHex(question.get("hex").asText()));
    try {
        message.read(new ByteBufferAccessor(buffer), version);
    } catch (RuntimeException error) {
        return Map.of("verdict", error.getClass().getSimpleName());
    }
    var answer = new HashMap<String, Object>(Map.of("verdict", "ok", "left", buffer.remaining()));
    try {
        answer.put("canonical", hex(message, version).equals(HEX.formatHex(buffer.array(), 0, buffer.position())));
    } catch (RuntimeException cannotBeWritten) {
        answer.put("canonical", false);
    }
    try {
        answer.put("json", convert(message.getClass(), "write", message.getClass(), message, version));
    } catch (ClassNotFoundException withoutConverter) {
        // Only the bytes can be compared.
    }
    return answer;
}

/** The bytes of the message that the JSON describes, and Kafka's own JSON for it. */
Object write(JsonNode question) throws Exception {
    short version = (short) question.get("v").asInt();
    Class<?> type = Class.forName(question.get("class").asText());
    var message = (Message) convert(type, "read", JsonNode.class, question.get("json"), version);
    return Map.of("json", convert(type, "write", type, message, version), "hex", hex(message, version));
}

Object header(JsonNode question) {
    var buffer = ByteBuffer.wrap(HEX.parseHex(question.get("hex").asText()));
    try {
        return Map.of("verdict", "ok", "headerVersion", RequestHeader.parse(buffer).headerVersion(), "left", buffer.remaining());
    } catch (RuntimeException error) {
        return Map.of("verdict", error.getClass().getSimpleName());
    }
}

Object convert(Class<?> type, String method, Class<?> from, Object value, short version) throws Exception {
    try {
        return Class.forName(type.getName() + "JsonConverter").getMethod(method, from, short.class).invoke(null, value, version);
    } catch (InvocationTargetException error) {
        throw (Exception) error.getCause();
    }
}

String hex(Message message, short version) {
    var cache = new ObjectSerializationCache();
    var buffer = ByteBuffer.allocate(message.size(cache, version));
    message.write(new ByteBufferAccessor(buffer), cache, version);
    return HEX.formatHex(buffer.array());
}

String lower(Enum<?> value) {
    return value.name().toLowerCase(Locale.ROOT);
}
